package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import shop.Shipping;
import shop.Shop;

/**
 * Spring 7 pauses a cached context while a test class uses another one, and then starts it again. The classes run in
 * the order of their names, so C and D get the contexts of A and B back.
 */
abstract class PausedContextTest {
    private static final Server SERVER = new Server(Server.MODULE);

    @Autowired
    private Shipping shipping;

    @DynamicPropertySource
    static void useOwnServer(DynamicPropertyRegistry properties) {
        properties.add("spring.data.redis.host", () -> "127.0.0.1");
        properties.add("spring.data.redis.port", () -> SERVER.port);
    }

    @Test
    void ships() throws Exception {
        shipping.ship("42", fence -> assertTrue(SERVER.says("LOCK.INFO shipping:42", "fence, " + fence)));
        assertFalse(SERVER.has("shipping:42"));
    }

    @SpringBootTest(classes = Shop.class)
    static class A extends PausedContextTest {}

    @SpringBootTest(classes = {Shop.class, HandMadeLocks.class})
    static class B extends PausedContextTest {}

    @SpringBootTest(classes = Shop.class)
    static class C extends PausedContextTest {}

    @SpringBootTest(classes = {Shop.class, HandMadeLocks.class})
    static class D extends PausedContextTest {}
}
