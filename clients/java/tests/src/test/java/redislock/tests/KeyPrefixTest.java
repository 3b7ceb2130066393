package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeFalse;
import static redislock.tests.Support.assertSays;

import java.time.Duration;
import org.junit.jupiter.api.Test;
import redis.clients.jedis.CommandKeyArgumentPreProcessor;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.util.PrefixedKeyArgumentPreProcessor;
import redislock.Lease;
import redislock.Locks;

class KeyPrefixTest extends Fixture {
    KeyPrefixTest() {
        super(Library.JEDIS);
    }

    @Test
    @SuppressWarnings("deprecation") // programs for Jedis 7 set the prefix on the client's builder
    void thePrefixOfJedisChangesNoKeyAndWarnsOnce() throws Exception {
        var log = keep(new LogLines());
        var prefix = new PrefixedKeyArgumentPreProcessor("shop:");
        var config = DefaultJedisClientConfig.builder()
                .commandKeyArgumentPreProcessor(prefix)
                .build();

        Locks byConfig = locksOf(RedisClient.builder()
                .hostAndPort("127.0.0.1", server.port)
                .clientConfig(config)
                .build());
        Locks byBuilder = locksOf(RedisClient.builder()
                .hostAndPort("127.0.0.1", server.port)
                .keyPreProcessor(prefix)
                .build());
        byConfig.acquire("a");
        byBuilder.acquire("b");
        assertTrue(server.has("a") && server.has("b"));

        // Lines are logged in order, so this one comes after all warnings.
        connect(server.url()).acquire("unprefixed", locks.options().maxHold(Duration.ofMillis(1)));
        log.await("unprefixed was lost");
        assertEquals(2, log.count("key prefix"));
    }

    @Test
    void aGuardedCommandNeedsThePrefix() throws Exception {
        assumeFalse(server.says("INFO server", "redis_version:6."), "Redis 6.2 has no guarded commands");
        server.call("SET app:stock 5");
        Lease lease = leaseWith(new PrefixedKeyArgumentPreProcessor("app:"));

        assertSays(IllegalArgumentException.class, "with 'app:'", () -> lease.guarded("DECR", "stock"));
        assertFalse(server.has("stock"));

        assertEquals(4L, lease.guarded("DECR", "app:stock"));
        assertEquals(1L, lease.guarded("BITOP", "NOT", "app:inverse", "app:stock"));
        assertEquals("PONG", lease.guarded("PING"));
    }

    @Test
    @SuppressWarnings("deprecation") // before Jedis 7, only this method sets a prefix
    void aPrefixThatIsSetOnTheOpenClientCounts() throws Exception {
        var client = RedisClient.create(server.url());
        Lease lease = locksOf(client).acquire("k");

        client.setKeyArgumentPreProcessor(key -> "tenant:" + key);

        assertSays(IllegalArgumentException.class, "with 'tenant:'", () -> lease.guarded("DECR", "stock"));
    }

    @Test
    void aPreprocessorThatAddsNoPrefixRefusesNothing() throws Exception {
        assumeFalse(server.says("INFO server", "redis_version:6."), "Redis 6.2 has no guarded commands");
        Lease lease = leaseWith(key -> key + ":v2");

        assertEquals(1L, lease.guarded("INCR", "stock:v2"));
    }

    private Lease leaseWith(CommandKeyArgumentPreProcessor preprocessor) throws Exception {
        var config = DefaultJedisClientConfig.builder()
                .commandKeyArgumentPreProcessor(preprocessor)
                .build();
        var client = RedisClient.builder()
                .hostAndPort("127.0.0.1", server.port)
                .clientConfig(config)
                .build();

        return locksOf(client).acquire("k");
    }
}
