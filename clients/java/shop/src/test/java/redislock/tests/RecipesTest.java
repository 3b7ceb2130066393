package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.until;

import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.test.util.ReflectionTestUtils;
import reactor.core.publisher.Mono;
import reactor.util.context.Context;
import redislock.Lease;
import redislock.LockLostException;
import redislock.LockOptions;
import redislock.Locks;
import redislock.testing.InMemoryLocks;
import shop.Shipping;

/** The shop with the very lines of the README. */
class RecipesTest extends ShopFixture {
    @TempDir
    private Path folder;

    @ParameterizedTest
    @ValueSource(strings = {"lettuce", "jedis"})
    void thePropertiesFindThePrimaryThroughSentinel(String client) throws Exception {
        shop.properties("spring.data.redis.client-type=" + client);
        String example = Readme.block("sentinel.master").strip();

        try (var primary = new Server(Server.MODULE, "requirepass a-long-password");
                var sentinel = new Server(
                        "requirepass a-sentinel-password",
                        "sentinel monitor locks 127.0.0.1 " + primary.port + " 1",
                        "sentinel auth-pass locks a-long-password");
                var context = run(example.replaceAll("[\\d.]+:26379", "127.0.0.1:" + sentinel.port)
                        .split("\n"))) {
            var order = context.getBean(Locks.class).getLock("shipping:42");
            context.getBean(Shipping.class).ship("42", fence -> assertTrue(order.isLocked()));
            assertFalse(server.says("INFO commandstats", "lock."));
        }
    }

    @Test
    void theDoubleTakesThePropertiesUnlessItHasOptions() throws Exception {
        var locks = new InMemoryLocks();
        var finished = new InMemoryLocks();
        var withOptions = new InMemoryLocks(LockOptions.defaults().label("its own"));
        shop.initializers((GenericApplicationContext context) -> {
            context.registerBean(Locks.class, () -> locks, bean -> bean.setPrimary(true));
            context.getBeanFactory().registerSingleton("finished", finished);
            context.getBeanFactory().registerSingleton("withOptions", withOptions);
        });

        try (var context = run("redislock.ttl=2h", "redislock.label=the shop")) {
            assertTrue(locks.acquire("k").remaining().toMinutes() > 60);
            assertTrue(finished.acquire("k").owner().endsWith(" the shop"));
            assertTrue(withOptions.acquire("k").owner().endsWith(" its own"));

            Shipping shipping = context.getBean(Shipping.class);
            assertThrows(LockLostException.class, () -> shipping.ship("42", fence -> locks.lose("shipping:42")));
            assertTrue(StarterTest.health(context).startsWith("UP"));
            assertFalse(server.says("INFO commandstats", "lock."));
        }
    }

    @Test
    void reactorPassesOnTheContextACancellationAndALoss() throws Exception {
        String code = """
                import java.util.function.Function;
                import reactor.core.publisher.*;
                import redislock.*;
                public record Recipe(Locks locks) { %s }
                """.formatted(Readme.block("Mono.fromFuture"));
        Class<?> type = Readme.compile(folder, "Recipe", code, Readme.CLASSPATH);

        try (var context = run()) {
            Object recipe = context.getBeanFactory().createBean(type);

            var begun = new CompletableFuture<Void>();
            var heldAtCancel = new CompletableFuture<Boolean>();
            var hangs = Mono.never()
                    .doOnSubscribe(subscription -> begun.complete(null))
                    .doOnCancel(() -> heldAtCancel.complete(server.has("k")));
            var limited = withLock(recipe, lease -> hangs).timeout(Mono.fromFuture(begun));
            assertSays(RuntimeException.class, "TimeoutException", limited::block);
            until(() -> !server.has("k"));
            assertTrue(heldAtCancel.getNow(false));

            var tenant = withLock(recipe, lease -> Mono.deferContextual(view -> Mono.just(view.get("tenant"))));
            assertEquals(
                    "anna", tenant.contextWrite(Context.of("tenant", "anna")).block());
            assertFalse(server.has("k"));

            var lost = withLock(recipe, lease -> {
                server.call("LOCK.BREAK k");
                assertThrows(LockLostException.class, lease::renew);
                return Mono.never();
            });
            assertThrows(LockLostException.class, () -> lost.block(Duration.ofMinutes(1)));
        }
    }

    private static Mono<Object> withLock(Object recipe, Function<Lease, Mono<Object>> work) {
        return ReflectionTestUtils.invokeMethod(recipe, "withLock", "k", work);
    }
}
