package redislock.spring;

import java.lang.reflect.Method;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.util.ReflectionUtils;

/**
 * A Lettuce or Jedis client with the settings of a connection factory, for the locks alone. The factory's own client
 * won't do: Spring shuts it down before the last jobs have ended, and whenever it pauses a context.
 */
final class PrivateClient implements DisposableBean {
    final AutoCloseable client;

    PrivateClient(RedisConnectionFactory factory) {
        this.client = (AutoCloseable) create(factory);
    }

    /** Compares names, since the class of a factory can't be loaded without its library. */
    private static Object create(RedisConnectionFactory factory) {
        for (Class<?> type = factory.getClass(); type != null; type = type.getSuperclass()) {
            switch (type.getName()) {
                case "org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory":
                    return callProtected(factory, "createClient");
                case "org.springframework.data.redis.connection.jedis.JedisConnectionFactory":
                    return createJedis((JedisConnectionFactory) factory);
                default:
            }
        }
        throw new IllegalArgumentException("redislock needs a connection factory of Lettuce or Jedis, not "
                + factory.getClass().getName() + ": define a bean Locks.of(client) instead");
    }

    private static Object createJedis(JedisConnectionFactory factory) {
        if (factory.isRedisClusterAware()) {
            return callProtected(factory, "createCluster", factory.getClusterConfiguration(), factory.getPoolConfig());
        }
        if (factory.isRedisSentinelAware()) {
            return callProtected(factory, "createRedisSentinelPool", factory.getSentinelConfiguration());
        }
        return callProtected(factory, "createRedisPool");
    }

    /** These methods are the factory's interface for subclasses. They apply all its settings and customizers. */
    private static Object callProtected(Object factory, String name, Object... arguments) {
        Method method = ReflectionUtils.findMethod(factory.getClass(), name, (Class<?>[]) null);
        if (method == null) {
            throw new IllegalStateException(
                    "this version of Spring Data Redis lacks " + name + ": define a bean Locks.of(client) instead");
        }

        ReflectionUtils.makeAccessible(method);
        return ReflectionUtils.invokeMethod(method, factory, arguments);
    }

    @Override
    public void destroy() throws Exception {
        client.close();
    }
}
