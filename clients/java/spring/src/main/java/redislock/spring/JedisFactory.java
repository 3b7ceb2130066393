package redislock.spring;

import static redislock.spring.PrivateClient.callProtected;
import static redislock.spring.PrivateClient.privateField;

import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Makes clients with the settings of a JedisConnectionFactory. */
final class JedisFactory implements PrivateClient.Factory {
    private final JedisConnectionFactory factory;

    /** The factory replaces the values of these fields when it applies its settings. It has no getters for them. */
    private final List<Field> applied;

    JedisFactory(RedisConnectionFactory factory) {
        this.factory = (JedisConnectionFactory) factory;
        this.applied = List.of(
                privateField(factory, "clientConfig"),
                privateField(factory, "pool"),
                privateField(factory, "redisClient", "cluster"));
    }

    /** Since Spring Data Redis 4.1 a factory makes Jedis's newer clients, and only those get all customizers. */
    @Override
    public Object createClient() {
        boolean hasNewerClients = ClassUtils.hasMethod(JedisConnectionFactory.class, "isUseUnifiedJedis");
        return hasNewerClients && factory.isUseUnifiedJedis() ? createNewerClient() : createPool();
    }

    private Object createNewerClient() {
        if (factory.isRedisClusterAware()) {
            return callProtected(factory, "createRedisClusterClient", factory.getClusterConfiguration());
        }
        if (factory.isRedisSentinelAware()) {
            return callProtected(factory, "createRedisSentinelClient", factory.getSentinelConfiguration());
        }
        return callProtected(factory, "createRedisClient", factory.getStandaloneConfiguration());
    }

    private Object createPool() {
        if (factory.isRedisClusterAware()) {
            return callProtected(factory, "createCluster", factory.getClusterConfiguration(), factory.getPoolConfig());
        }
        if (factory.isRedisSentinelAware()) {
            return callProtected(factory, "createRedisSentinelPool", factory.getSentinelConfiguration());
        }
        return callProtected(factory, "createRedisPool");
    }

    @Override
    public @Nullable Object generation() {
        if (!factory.isRunning()) {
            return null;
        }

        var values = new ArrayList<@Nullable Object>(applied.size());
        for (Field field : applied) {
            values.add(ReflectionUtils.getField(field, factory));
        }
        return values;
    }
}
