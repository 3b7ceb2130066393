package redislock.tests;

import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrowsExactly;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.start;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;
import redislock.Lease;
import redislock.LockException;
import redislock.LockNotGrantedException;
import redislock.Locks;

class DeadlockTest extends Fixture {
    DeadlockTest() {
        super(Library.LETTUCE);
    }

    /** Another program takes b, and waits for k. */
    private Future<Boolean> rivalWaits() throws Exception {
        Locks other = connect(server.url());
        var rival = start(() -> {
            other.getLock("b").lock();
            other.getLock("k").lock();
            return true;
        });
        server.awaitWaiters("k", 1);
        return rival.result();
    }

    @Test
    void aWaitWithoutALimitThrowsAndTheOtherGoesOn() throws Exception {
        lock.lock();
        var rival = rivalWaits();

        var error = assertThrowsExactly(LockException.class, locks.getLock("b")::lock);
        assertEquals("DEADLOCK", error.code());
        lock.unlock();
        assertTrue(rival.get());
    }

    @Test
    void aThreadWithManyLocksNamesTheNewest() throws Exception {
        for (int i = 0; i < 300; i++) {
            locks.getLock("earlier:" + i).lock();
        }
        lock.lock();
        var rival = rivalWaits();

        assertEquals(
                "DEADLOCK",
                assertThrowsExactly(LockException.class, locks.getLock("b")::lock)
                        .code());
        lock.unlock();
        assertTrue(rival.get());
    }

    @Test
    void aWaitWithALimitEndsAsAtItsTimeout() throws Exception {
        var log = keep(new LogLines());
        lock.lock();
        var rival = rivalWaits();

        assertFalse(locks.getLock("b").tryLock(1, HOURS));
        log.await("b was not granted: DEADLOCK");
        lock.unlock();
        assertTrue(rival.get());
    }

    @Test
    void aLeaseTakesPartOnlyIfTheCallerNamesIt() throws Exception {
        Lease held = locks.acquire("k");
        var rival = rivalWaits();

        // Any thread may close a lease, so this is no deadlock for all that the client knows.
        var timeout =
                assertThrowsExactly(LockNotGrantedException.class, () -> locks.acquire("b", Duration.ofMillis(100)));
        assertEquals("", timeout.code());

        var options = locks.options().holding(List.of(held));
        assertSays(LockNotGrantedException.class, "waits for", () -> locks.acquire("b", options));
        held.close();
        assertTrue(rival.get());
    }

    @Test
    void waitingForOnesOwnLeaseToExpireIsNoDeadlock() throws Exception {
        lock.lock(3, SECONDS);
        var options = locks.options().holding(List.of(lock.lease()));
        locks.acquire("k", options).close();
    }

    @Test
    void threadsThatLockInOneOrderJustWait() throws Exception {
        Lease holder = locks.acquire("k");
        var rival = rivalWaits();
        var third = start(() -> {
            locks.getLock("c").lock();
            return locks.getLock("b").tryLock(1, HOURS);
        });

        server.awaitWaiters("b", 1);
        holder.close();
        assertTrue(rival.get());
        server.call("LOCK.BREAK b");
        assertTrue(third.result().get());
    }
}
