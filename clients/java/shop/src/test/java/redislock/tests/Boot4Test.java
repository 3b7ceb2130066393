package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.api.Test;
import org.springframework.boot.data.redis.autoconfigure.JedisClientConfigurationBuilderCustomizer;
import redis.clients.jedis.DefaultJedisClientConfig;
import redislock.Locks;

/** Settings that Spring Boot 3 lacks. The profile "oldest" leaves this class out. */
class Boot4Test extends ShopFixture {
    @Test
    void followsTheCustomizerOfJedis() throws Exception {
        var fifth = DefaultJedisClientConfig.builder().database(5).build();
        addBean(
                JedisClientConfigurationBuilderCustomizer.class,
                settings -> settings.customizeClient(client -> client.clientConfig(fifth)));

        try (var context = run("spring.data.redis.client-type=jedis")) {
            context.getBean(Locks.class).acquire("k");
            assertTrue(server.says("INFO keyspace", "db5:"));
            assertFalse(server.has("k"));
        }
    }

    @Test
    void followsThePropertyForAPrimaryAndItsReplicas() throws Exception {
        try (var primary = new Server(Server.MODULE);
                var replica = new Server(Server.MODULE, "replicaof 127.0.0.1 " + primary.port);
                var context = run("spring.data.redis.masterreplica.nodes=127.0.0.1:%d,127.0.0.1:%d"
                        .formatted(replica.port, primary.port))) {
            context.getBean(Locks.class).acquire("k");
            assertTrue(primary.has("k"));
        }
    }
}
