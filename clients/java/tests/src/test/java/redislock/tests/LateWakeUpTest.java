package redislock.tests;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.MINUTES;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import redislock.Lease;
import redislock.LockLostException;
import redislock.LockOptions;
import redislock.ServerLock;

/** A caller that wakes only after its lease has ended must not believe that it has the lock. */
class LateWakeUpTest extends Fixture {
    private static final LockOptions SHORT = Support.LONG.ttl(Duration.ofSeconds(1));
    private static final LockOptions SESSION = Support.LONG.session(true);

    /** A try has no time for another attempt, so its grant must reach the client in time even on a busy machine. */
    private static final int TTL_OF_TRIES = 4000;

    private final PausedCaller caller = keep(new PausedCaller.Virtual());
    private final PausedCaller.Pooled pooled = keep(new PausedCaller.Pooled());

    LateWakeUpTest() {
        super(Library.LETTUCE);
    }

    /** On an open connection, the server gets the requests in the order of the calls. */
    @BeforeEach
    void openTheConnection() throws Exception {
        locks.acquire("other").close();
    }

    @Test
    void lockWaitsAgain() throws Exception {
        ServerLock shortLock = locks.getLock("k", SHORT);
        assertWaitsAgain(() -> {
            shortLock.lock();
            return shortLock.fence();
        });
    }

    @Test
    void aLeaseWithoutRenewalsWaitsAgain() throws Exception {
        assertWaitsAgain(() -> {
            lock.lockInterruptibly(1, SECONDS);
            return lock.fence();
        });
    }

    @Test
    void aSessionWaitsAgain() throws Exception {
        assertWaitsAgain(() -> locks.acquire("k", SHORT.session(true)).fence());
    }

    @Test
    void severalKeysWaitAgain() throws Exception {
        assertWaitsAgain(() -> locks.acquireAll(List.of("k", "other"), SHORT).fence());
    }

    @Test
    void aSessionWhoseConnectionHasEndedWaitsAgain() throws Exception {
        Lease holder = locks.acquire("k");
        Future<Long> fence = pause(caller, () -> locks.acquire("k", SESSION).fence());
        Lease rival = grantAndEndTheSession(holder);

        caller.resume();
        assertWaitsFor(rival, fence);
    }

    @Test
    void aNestedLockWaitsAgain() throws Exception {
        pooled.start(() -> lock.tryLock(0, 1, SECONDS)).get();
        Future<Long> fence = pause(pooled, () -> {
            lock.lock(2, SECONDS);
            return lock.fence();
        });
        Lease rival = locks.acquire("k");

        pooled.resume();
        assertWaitsFor(rival, fence);
    }

    @Test
    void aNestedKeyThatIsLostWhileAnotherIsRenewedWaitsAgain() throws Exception {
        ServerLock both = locks.getMultiLock("k", "other");
        pooled.start(() -> lock.tryLock() && locks.getLock("other").tryLock(0, 5, MINUTES))
                .get();
        Future<Long> fence = pause(pooled, () -> {
            both.lock();
            return both.fence();
        });

        lock.forceUnlock();
        Lease rival = locks.acquire("k");

        pooled.resume();
        assertWaitsFor(rival, fence);
    }

    @ParameterizedTest
    @ValueSource(ints = {0, 500})
    void aTryWhoseWaitIsOverIsRefused(int waitMillis) throws Exception {
        Future<Boolean> granted = pause(caller, () -> lock.tryLock(waitMillis, TTL_OF_TRIES, MILLISECONDS));
        Lease rival = locks.acquire("k");

        caller.resume();
        assertFalse(granted.get());
        assertEquals(rival.owner(), locks.holders("k").get(0).owner());
    }

    @Test
    void aTryGetsAKeyThatIsFreeAgain() throws Exception {
        ServerLock triedLock = locks.getLock("k", SHORT.ttl(Duration.ofMillis(TTL_OF_TRIES)));
        Future<Long> fence = pause(caller, () -> triedLock.tryLock() ? triedLock.fence() : 0);
        Lease rival = locks.acquire("k");
        rival.close();

        caller.resume();
        assertTrue(fence.get() > rival.fence());
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aTakeOverReportsTheLoss(boolean session) throws Exception {
        String owner = locks.acquire("k", SHORT.ttl(Duration.ofSeconds(30))).handOver();
        Future<Lease> lease = pause(caller, () -> locks.takeOver("k", owner, SHORT.session(session)));
        locks.acquire("k");

        caller.resume();
        var failure = assertThrows(ExecutionException.class, lease::get);
        assertInstanceOf(LockLostException.class, failure.getCause());
    }

    @Test
    void aGrantThatIsStillValidIsKept() throws Exception {
        Future<Lease> lease = pause(caller, () -> locks.acquire("k"));
        until(() -> server.has("k"));
        server.call("CONFIG RESETSTAT");

        caller.resume();
        assertTrue(lease.get().isHeld());
        assertFalse(server.says("INFO commandstats", "lock.reenter"));
    }

    @Test
    void aGrantThatHasArrivedWinsOverAnInterrupt() throws Exception {
        Thread thread = pooled.start(Thread::currentThread).get();
        Future<Boolean> isStillInterrupted = pause(pooled, () -> {
            lock.lockInterruptibly();
            return Thread.interrupted();
        });

        // This reply follows the grant on the same connection.
        assertEquals(1, locks.holders("k").size());
        thread.interrupt();

        pooled.resume();
        assertTrue(isStillInterrupted.get());
        assertTrue(server.has("k"));
    }

    @Test
    void theFifthLateGrantEndsTheCall() throws Exception {
        Lease holder = locks.acquire("k");
        Future<Lease> lease = pause(pooled, () -> locks.acquire("k", SESSION));
        for (int lateGrants = 1; lateGrants < 5; lateGrants++) {
            holder = grantAndEndTheSession(holder);
            pooled.resumeUntilNextWait();
        }
        grantAndEndTheSession(holder);

        pooled.resume();
        assertSays(ExecutionException.class, "was over each time", lease::get);
        assertEquals(List.of(), server.call("LOCK.WAITERS k"));
    }

    /** The server replies only when the caller has paused. */
    private <T> Future<T> pause(PausedCaller thread, Callable<T> call) throws Exception {
        server.suspend();
        Future<T> result = thread.pauseIn(call);
        server.resume();
        return result;
    }

    /** The call takes the key with a short ttl, and returns its fencing token. */
    private void assertWaitsAgain(Callable<Long> call) throws Exception {
        Lease holder = locks.acquire("k");
        Future<Long> fence = pause(caller, call);
        server.awaitWaiters("k", 1);

        // The rival gets the key only if nothing renews the lease of the paused caller.
        holder.close();
        Lease rival = locks.acquire("k");

        caller.resume();
        assertWaitsFor(rival, fence);
    }

    private void assertWaitsFor(Lease rival, Future<Long> fence) throws Exception {
        until(() -> fence.isDone() || !server.call("LOCK.WAITERS k").equals(List.of()));
        assertFalse(fence.isDone(), "the call has ended while a rival holds the key");

        rival.close();
        assertTrue(fence.get() > rival.fence());
    }

    /** Lets the paused caller have the key, and ends the connection of its session. Returns the next holder. */
    private Lease grantAndEndTheSession(Lease holder) throws Exception {
        server.awaitWaiters("k", 1);
        holder.close();
        until(() -> server.ttl("k") > MINUTES.toMillis(1));

        // Sessions share a connection. So this lease shows that the client has the grant, and then that it has the end.
        Lease witness = locks.acquire("witness", SESSION);
        server.call("CLIENT KILL TYPE normal");
        until(() -> !witness.isHeld());

        return locks.acquire("k");
    }
}
