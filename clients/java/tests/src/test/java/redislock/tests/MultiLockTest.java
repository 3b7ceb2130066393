package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertThrowsExactly;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.isFreeForOthers;
import static redislock.tests.Support.start;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import redislock.Lease;
import redislock.LockException;
import redislock.LockLostException;
import redislock.ServerLock;

class MultiLockTest extends Fixture {
    private static final List<String> KEYS = List.of("a", "k");

    MultiLockTest() {
        super(Library.LETTUCE);
    }

    @Test
    void fiftyKeysCostTwoCommands() {
        ServerLock all =
                locks.getMultiLock(IntStream.range(0, 50).mapToObj(i -> "k" + i).toArray(String[]::new));
        all.lock();
        assertEquals(50L, server.call("DBSIZE"));
        assertTrue(all.isHeldByCurrentThread());

        all.unlock();
        assertEquals(0L, server.call("DBSIZE"));
        assertTrue(server.says("INFO commandstats", "lock.macquire:calls=1,"));
        assertTrue(server.says("INFO commandstats", "lock.mrelease:calls=1,"));
        assertFalse(server.says("INFO commandstats", "lock.re"));
    }

    @Test
    void aWaiterHoldsNothingAndGetsAllAtOnce() throws Exception {
        lock.lock();
        var cancelled = locks.acquireAllAsync(KEYS, locks.options());
        server.awaitWaiters("k", 1);
        var waiter = locks.acquireAllAsync(KEYS, locks.options().session(true));
        server.awaitWaiters("k", 2);
        assertFalse(server.has("a"));

        cancelled.cancel(false);
        server.awaitWaiters("k", 1);
        lock.unlock();
        try (Lease lease = waiter.get()) {
            assertTrue(server.says("LOCK.INFO a", "fence, " + lease.fence()));
            assertTrue(server.says("LOCK.INFO k", "session, 1"));
        }
        assertEquals(0L, server.call("DBSIZE"));
    }

    @Test
    void nestsWithTheLocksOfItsKeys() throws Exception {
        ServerLock a = locks.getLock("a");
        ServerLock both = locks.getMultiLock(a, lock, a);

        a.lock();
        both.lock();
        assertEquals(2, a.getHoldCount());
        both.unlock();
        assertTrue(isFreeForOthers(lock));
        assertFalse(isFreeForOthers(both));
        a.unlock();

        both.lock();
        lock.lock();
        both.unlock();
        assertFalse(isFreeForOthers(lock));
        assertThrowsExactly(IllegalMonitorStateException.class, a::unlock);
        lock.unlock();
        assertEquals(0L, server.call("DBSIZE"));
    }

    @Test
    void aNestedKeyThatIsLostDuringTheWaitIsWaitedForAgain() throws Exception {
        ServerLock a = locks.getLock("a");
        ServerLock both = locks.getMultiLock(a, lock);
        Lease holderOfK = locks.acquire("k");

        var nested = new CompletableFuture<Lease>();
        var waiter = start(() -> {
            a.lock();
            nested.complete(a.lease());
            both.lock();
            return a.isHeldByCurrentThread();
        });
        server.awaitWaiters("k", 1);

        server.call("LOCK.BREAK a");
        assertThrows(LockLostException.class, nested.get()::renew);
        Lease holderOfA = locks.acquire("a");

        holderOfK.close();
        server.awaitWaiters("a", 1);
        assertFalse(server.has("k"));

        holderOfA.close();
        assertTrue(waiter.result().get());
    }

    @Test
    void badKeysAreNamedAndChangeNothing() {
        var options = locks.options();
        var tooMany = IntStream.range(0, 1025).mapToObj(i -> "k" + i).toList();
        ServerLock reader = locks.getReadWriteLock("k").readLock();

        assertSays(IllegalArgumentException.class, "at least one", () -> locks.acquireAll(List.of(), options));
        assertSays(IllegalArgumentException.class, "exclusive", () -> locks.acquireAll(KEYS, options.limit(2)));
        assertSays(IllegalArgumentException.class, "exclusive", () -> locks.getMultiLock(lock, reader));
        assertSays(LockException.class, "1024", () -> locks.acquireAll(tooMany, options));
        assertEquals(0L, server.call("DBSIZE"));
    }
}
