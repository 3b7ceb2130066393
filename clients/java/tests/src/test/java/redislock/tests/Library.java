package redislock.tests;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.resource.ClientResources;
import io.lettuce.core.resource.Transports;
import java.net.URI;
import java.util.LinkedHashSet;
import java.util.Set;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisClientConfig;

/** The client libraries, with their usual settings. The tests run with their oldest and newest versions. */
enum Library {
    LETTUCE,
    JEDIS;

    static final ClientResources NETTY = ClientResources.create();

    static {
        // Otherwise the event loops end and start again with each client.
        NETTY.eventLoopGroupProvider().allocate(Transports.eventLoopGroupClass());
    }

    AutoCloseable client(String url) {
        if (this == LETTUCE) {
            return RedisClient.create(NETTY, url);
        }
        if (isOldJedis()) {
            return makeOldJedis("JedisPooled", new Class<?>[] {URI.class}, URI.create(url));
        }
        return redis.clients.jedis.RedisClient.create(url);
    }

    AutoCloseable sentinelClient(String name, int... ports) {
        return sentinelClient(name, null, null, ports);
    }

    /** The passwords may be null. */
    AutoCloseable sentinelClient(String name, String password, String sentinelPassword, int... ports) {
        if (this == LETTUCE) {
            var uri = RedisURI.builder().withSentinelMasterId(name);
            for (int port : ports) {
                uri.withSentinel("127.0.0.1", port, sentinelPassword);
            }
            if (password != null) {
                uri.withPassword(password.toCharArray());
            }
            return RedisClient.create(NETTY, uri.build());
        }

        var config = DefaultJedisClientConfig.builder().password(password).build();
        var ofSentinels =
                DefaultJedisClientConfig.builder().password(sentinelPassword).build();
        if (isOldJedis()) {
            var types = new Class<?>[] {String.class, JedisClientConfig.class, Set.class, JedisClientConfig.class};
            return makeOldJedis("JedisSentineled", types, name, config, addresses(ports), ofSentinels);
        }

        var builder = redis.clients.jedis.RedisSentinelClient.builder().masterName(name);
        if (password != null) {
            builder.clientConfig(config);
        }
        if (sentinelPassword != null) {
            builder.sentinelClientConfig(ofSentinels);
        }
        return builder.sentinels(addresses(ports)).build();
    }

    /** The user and the password may be null. */
    @SuppressWarnings("deprecation") // JedisCluster is the one class for clusters that all versions have
    AutoCloseable clusterClient(String user, String password, int... ports) {
        if (this == JEDIS) {
            var config = DefaultJedisClientConfig.builder().user(user).password(password);
            return isOldJedis()
                    ? new redis.clients.jedis.JedisCluster(addresses(ports), config.build())
                    : redis.clients.jedis.RedisClusterClient.builder()
                            .nodes(addresses(ports))
                            .clientConfig(config.build())
                            .build();
        }

        String login = user == null ? "" : user + ":" + password + "@";
        var uris = addresses(ports).stream()
                .map(address -> RedisURI.create("redis://" + login + address))
                .toList();
        return RedisClusterClient.create(NETTY, uris);
    }

    private static Set<HostAndPort> addresses(int... ports) {
        var addresses = new LinkedHashSet<HostAndPort>();
        for (int port : ports) {
            addresses.add(new HostAndPort("127.0.0.1", port));
        }
        return addresses;
    }

    private static boolean isOldJedis() {
        return Library.class.getResource("/redis/clients/jedis/RedisClient.class") == null;
    }

    /** The tests are compiled with the newest Jedis, which lacks these classes. */
    private static AutoCloseable makeOldJedis(String name, Class<?>[] types, Object... arguments) {
        try {
            Class<?> type = Class.forName("redis.clients.jedis." + name);
            return (AutoCloseable) type.getConstructor(types).newInstance(arguments);
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException(error);
        }
    }
}
