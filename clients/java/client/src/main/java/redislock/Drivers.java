package redislock;

import java.util.List;
import java.util.Objects;
import java.util.function.Supplier;

/** Gives the driver for the program's current client. */
final class Drivers implements Supplier<Driver> {
    private record Known(Object client, Driver driver) {}

    private final Supplier<?> clients;
    private volatile Known known;

    /** Takes the argument of {@link Locks#of}, and refuses a client that can't be used. */
    Drivers(Object source) {
        this.clients = source instanceof Supplier<?> supplier ? supplier : () -> source;

        Object client = clients.get();
        this.known = new Known(client, driverFor(client));
    }

    @Override
    public Driver get() {
        Known last = known;
        return clients.get() == last.client() ? last.driver() : replace();
    }

    private synchronized Driver replace() {
        Object client = clients.get();
        if (client != known.client()) {
            known = new Known(client, driverFor(client));
        }
        return known.driver();
    }

    private static Driver driverFor(Object client) {
        Objects.requireNonNull(client, "client");
        if (client instanceof BackendDriver driver) {
            return driver;
        }
        if (client instanceof List<?> members) {
            return new GroupDriver(members.stream().map(Drivers::driverFor).toList());
        }

        // With an overload for each library, javac and Spring would need both libraries to read the class Locks.
        for (Class<?> type = client.getClass(); type != null; type = type.getSuperclass()) {
            switch (type.getName()) {
                case "io.lettuce.core.RedisClient", "io.lettuce.core.cluster.RedisClusterClient":
                    return new LettuceDriver(client);
                case "redis.clients.jedis.UnifiedJedis", "redis.clients.jedis.util.Pool":
                    return new JedisDriver(client);
                default:
            }
        }
        throw new IllegalArgumentException("Locks can't open connections with a "
                + client.getClass().getName()
                + ": pass the RedisClient or RedisClusterClient of Lettuce or Jedis, or a JedisPool."
                + " For a connection factory of Spring, use redislock-spring" + Driver.FOR_TESTS);
    }
}
