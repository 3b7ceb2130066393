package redislock.tests;

import static java.util.concurrent.TimeUnit.HOURS;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;
import redislock.spring.ServerLockRegistry;

/** A call costs the same however many fixed leases its thread has left to expire. */
class CostTest extends Fixture {
    CostTest() {
        super(Library.LETTUCE);
    }

    private static long bytesOfCalls(int first, int count, Consumer<String> take) {
        var threads = (com.sun.management.ThreadMXBean) ManagementFactory.getThreadMXBean();
        long before = threads.getCurrentThreadAllocatedBytes();
        for (int i = first; i < first + count; i++) {
            take.accept("k" + i);
        }
        return (threads.getCurrentThreadAllocatedBytes() - before) / count;
    }

    private static void assertSteady(Consumer<String> take) {
        bytesOfCalls(0, 200, take);
        long early = bytesOfCalls(200, 200, take);
        bytesOfCalls(400, 2800, take);
        long late = bytesOfCalls(3200, 200, take);

        assertTrue(late < 1.5 * early, early + " bytes at first, and then " + late);
    }

    @Test
    void ofAServerLock() {
        assertSteady(key -> locks.getLock(key).lock(1, HOURS));
    }

    @Test
    void ofARegistry() {
        var registry = new ServerLockRegistry(locks, "orders", Duration.ofHours(1));
        assertSteady(key -> registry.obtain(key).lock());
    }
}
