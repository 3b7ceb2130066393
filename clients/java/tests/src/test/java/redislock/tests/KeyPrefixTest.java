package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import org.junit.jupiter.api.Test;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.util.PrefixedKeyArgumentPreProcessor;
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
}
