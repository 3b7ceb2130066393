package redislock.spring;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.util.ReflectionUtils;

/**
 * A Lettuce or Jedis client with the settings of a connection factory, for the locks alone. The factory's own client
 * won't do: Spring shuts it down before the last jobs have ended, and whenever it pauses a context.
 *
 * <p>A factory applies new settings, such as another login, when it starts again. This class then makes a new client.
 */
final class PrivateClient implements DisposableBean {
    /** What differs between the connection factories of the two libraries. */
    interface Factory {
        /** Returns a client, or a list of clients for a primary and its replicas. */
        Object createClient();

        /** Returns another value whenever the factory has applied its settings anew; null while it is stopped. */
        @Nullable
        Object generation();
    }

    private record Made(Object client, @Nullable Object generation) {}

    private static final String ADVICE =
            ": define a bean Locks.of(client) instead, or for tests without a server a redislock.testing.InMemoryLocks";

    private final Factory factory;
    private final Runnable afterClose;
    private volatile Made current;

    /** The client before the current one. It stays open, because commands and session leases may still use it. */
    private @Nullable Object previous;

    PrivateClient(RedisConnectionFactory connectionFactory, Runnable afterClose) {
        this.afterClose = afterClose;
        this.factory = adapt(connectionFactory);
        this.current = make(factory.generation());
    }

    /** Compares names, since the class of a factory can't be loaded without its library. */
    private static Factory adapt(RedisConnectionFactory factory) {
        for (Class<?> type = factory.getClass(); type != null; type = type.getSuperclass()) {
            switch (type.getName()) {
                case "org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory":
                    return new LettuceFactory(factory);
                case "org.springframework.data.redis.connection.jedis.JedisConnectionFactory":
                    return new JedisFactory(factory);
                default:
            }
        }
        throw new IllegalArgumentException("redislock needs a connection factory of Lettuce or Jedis, not "
                + factory.getClass().getName() + ADVICE);
    }

    private Made make(@Nullable Object generation) {
        Object client = factory.createClient();
        if (client == null) {
            throw new IllegalArgumentException("this connection factory is a mock" + ADVICE);
        }
        return new Made(client, generation);
    }

    Object client() {
        return isOutdated(factory.generation()) ? replaceClient() : current.client();
    }

    private boolean isOutdated(@Nullable Object generation) {
        return generation != null && !generation.equals(current.generation());
    }

    private synchronized Object replaceClient() {
        Object generation = factory.generation();
        if (isOutdated(generation)) {
            Made fresh = make(generation);
            Object unused = previous;
            previous = current.client();
            current = fresh;

            // Closing blocks, and the caller may be the thread that renews all leases.
            CompletableFuture.runAsync(() -> close(unused));
        }
        return current.client();
    }

    @Override
    public synchronized void destroy() {
        close(previous);
        close(current.client());
        afterClose.run();
    }

    private static void close(@Nullable Object client) {
        if (client instanceof List<?> members) {
            members.forEach(PrivateClient::close);
        } else if (client instanceof AutoCloseable open) {
            try {
                open.close();
            } catch (Exception error) {
                ReflectionUtils.rethrowRuntimeException(error);
            }
        }
    }

    /** Calls a method of the factory's interface for subclasses. These apply all its settings and customizers. */
    static Object callProtected(Object factory, String name, Object... arguments) {
        Method[] methods = ReflectionUtils.getUniqueDeclaredMethods(
                factory.getClass(), it -> it.getName().equals(name) && it.getParameterCount() == arguments.length);
        if (methods.length == 0) {
            throw lacking(name);
        }

        ReflectionUtils.makeAccessible(methods[0]);
        return ReflectionUtils.invokeMethod(methods[0], factory, arguments);
    }

    /** Finds a private field of the factory that has one of these names, depending on the version. */
    static Field privateField(Object factory, String... names) {
        for (String name : names) {
            Field field = ReflectionUtils.findField(factory.getClass(), name);
            if (field != null) {
                ReflectionUtils.makeAccessible(field);
                return field;
            }
        }
        throw lacking(names[0]);
    }

    private static IllegalStateException lacking(String member) {
        return new IllegalStateException("this version of Spring Data Redis lacks " + member + ADVICE);
    }
}
