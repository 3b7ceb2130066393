package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.test.util.ReflectionTestUtils;
import reactor.core.publisher.Mono;
import redislock.Locks;
import shop.Shipping;

/** The shop in a cluster, as a user with only the permissions that the manual names. */
class ClusterTest extends ShopFixture {
    /** What docs/access.md gives every library in a cluster. */
    private static final String FOR_LOCKS = "+ping +lock.acquire +lock.reenter +lock.renew +lock.release +lock.next"
            + " +lock.info +asking +cluster|slots";

    private static String permissionsInReadme() throws Exception {
        String paragraph = Files.readString(Path.of("README.md"))
                .split("Spring's own Lettuce needs")[1]
                .split("\n\n")[0];

        var permissions = Pattern.compile("\\+[a-z|]+").matcher(paragraph).results();
        return String.join(" ", permissions.map(MatchResult::group).toList());
    }

    @Test
    void thePermissionsServeLocksDataAndHealthChecks() throws Exception {
        try (Server node = Server.cluster()) {
            node.call("SET stock:7 5");
            node.call("ACL SETUSER shop on >secret ~* -@all +get " + FOR_LOCKS + " " + permissionsInReadme());

            try (var context = run(
                    "spring.data.redis.cluster.nodes=127.0.0.1:" + node.port,
                    "spring.data.redis.username=shop",
                    "spring.data.redis.password=secret")) {
                var order = context.getBean(Locks.class).getLock("shipping:42");
                context.getBean(Shipping.class).ship("42", fence -> assertTrue(order.isLocked()));
                assertTrue(StarterTest.health(context).startsWith("UP"));

                var data = context.getBean(StringRedisTemplate.class).opsForValue();
                assertEquals("5", data.get("stock:7"));

                Mono<?> health = ReflectionTestUtils.invokeMethod(context.getBean("redisHealthContributor"), "health");
                String ofRedis = String.valueOf(health.block());
                assertTrue(ofRedis.startsWith("UP"), ofRedis);
            }
        }
    }
}
