package redislock.tests;

import io.lettuce.core.RedisClient;
import io.lettuce.core.resource.ClientResources;
import io.lettuce.core.resource.Transports;

/** The client libraries, with their usual settings. */
enum Library {
    LETTUCE,
    JEDIS;

    static final ClientResources NETTY = ClientResources.create();

    static {
        // Otherwise the event loops end and start again with each client.
        NETTY.eventLoopGroupProvider().allocate(Transports.eventLoopGroupClass());
    }

    AutoCloseable client(String url) {
        return this == LETTUCE ? RedisClient.create(NETTY, url) : redis.clients.jedis.RedisClient.create(url);
    }
}
