package redislock.tests;

import static java.util.concurrent.TimeUnit.HOURS;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.start;

import java.util.List;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.ValueSource;
import redislock.spring.ServerLockRegistry;

/** Both implementations of {@link Lock} react to interrupts as that interface says, and have no conditions. */
@ParameterizedClass
@ValueSource(strings = {"ServerLock", "registry"})
class LockInterfaceTest extends Fixture {
    private static final String KEY = "lock:order:42";

    private final Lock order;

    LockInterfaceTest(String kind) {
        super(Library.LETTUCE);
        order = kind.equals("registry") ? new ServerLockRegistry(locks, "lock:order").obtain("42") : locks.getLock(KEY);
    }

    private List<Executable> interruptibleCalls() {
        return List.of(order::lockInterruptibly, () -> order.tryLock(1, HOURS));
    }

    @Test
    void anInterruptEndsAnInterruptibleWaitAndLeavesTheQueue() throws Exception {
        locks.acquire(KEY);

        for (Executable call : interruptibleCalls()) {
            var waiter = start(() -> assertThrows(InterruptedException.class, call));
            server.awaitWaiters(KEY, 1);

            waiter.thread().interrupt();
            server.awaitWaiters(KEY, 0);
            waiter.result().get();
        }
    }

    @Test
    void anInterruptedThreadGetsNoNestedHoldFromAnInterruptibleCall() {
        order.lock();

        for (Executable call : interruptibleCalls()) {
            Thread.currentThread().interrupt();
            assertThrows(InterruptedException.class, call);
            assertFalse(Thread.interrupted());
        }

        order.unlock();
        assertFalse(server.has(KEY));
    }

    @Test
    void theOtherCallsWorkInAnInterruptedThreadAndKeepTheInterrupt() {
        Thread.currentThread().interrupt();

        assertTrue(order.tryLock());
        order.unlock();
        order.lock();
        order.unlock();

        assertTrue(Thread.interrupted());
        assertFalse(server.has(KEY));
    }

    @Test
    void conditionsAreRefused() {
        assertThrows(UnsupportedOperationException.class, order::newCondition);
    }
}
