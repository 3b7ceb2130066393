package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.until;

import java.util.Map;
import org.junit.jupiter.api.Test;
import org.springframework.beans.BeansException;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.test.context.FilteredClassLoader;
import org.springframework.core.io.DefaultResourceLoader;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import redislock.Locks;
import shop.Refunds;

/** Redisson's starter replaces Spring Boot's connection factory. */
class RedissonTest extends ShopFixture {
    private static final String WITH_REDISSON = "spring.autoconfigure.exclude=";

    /** An application that has the jar, and takes no lock yet. */
    @EnableAutoConfiguration(excludeName = "com.baomidou.lock.spring.boot.autoconfigure.LockAutoConfiguration")
    static class Idle {}

    @Test
    void locksUseTheConnectionDetailsOfSpringBootAndServeLock4j() throws Exception {
        server.call("ACL SETUSER anna on >secret ~* +@all");
        server.call("ACL SETUSER default -lock.reenter");

        try (var context = run(
                WITH_REDISSON,
                "spring.data.redis.username=anna",
                "spring.data.redis.password=secret",
                "spring.data.redis.timeout=1m",
                "spring.data.redis.database=3")) {
            assertTrue(context.getBean(RedisConnectionFactory.class).toString().contains("Redisson"));

            context.getBean(Locks.class).acquire("k");
            assertTrue(server.says("INFO keyspace", "db3:"));
            assertEquals("UP {}", StarterTest.health(context));

            assertTrue(context.containsBean("redissonLockExecutor"));
            var refund = context.getBean(Locks.class).getLock("lock4j:refund#42");
            context.getBean(Refunds.class).refund("42", () -> assertTrue(refund.isHeldByCurrentThread()));
        }
        until(() -> server.says("INFO clients", "connected_clients:1\r"));
    }

    @Test
    void thePrivateConnectionFactoryEndsWithTheApplication() throws Exception {
        // A factory of Jedis keeps a connection of its own until it is closed.
        try (var context = run(WITH_REDISSON, "spring.data.redis.client-type=jedis")) {
            context.getBean(Locks.class).ping();
        }

        until(() -> server.says("INFO clients", "connected_clients:1\r"));
    }

    @Test
    void withoutALibraryOnlyAUserOfLocksFails() {
        var loader = new FilteredClassLoader("io.lettuce", "redis.clients");
        var application = idle().resourceLoader(new DefaultResourceLoader(loader));

        assertUnusable(application, "add the dependency io.lettuce");
    }

    @Test
    void anAddressThatOnlyRedissonKnowsIsNotGuessed() {
        assertUnusable(idle(), "name the server in spring.data.redis");
    }

    private SpringApplicationBuilder idle() {
        String config = "singleServerConfig: {address: '" + server.url() + "', connectionMinimumIdleSize: 1}";
        return new SpringApplicationBuilder(Idle.class).properties(Map.of("spring.redis.redisson.config", config));
    }

    private static void assertUnusable(SpringApplicationBuilder application, String why) {
        try (var context = application.run("--" + WITH_REDISSON, "--redislock.registry.key=false")) {
            assertSays(BeansException.class, why, () -> context.getBean(Locks.class));

            String health = StarterTest.health(context);
            assertTrue(health.startsWith("UNKNOWN") && health.contains(why), health);
        }
    }
}
