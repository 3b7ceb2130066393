package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.Test;
import redislock.LockException;
import redislock.LockLostException;
import redislock.ServerLock;
import redislock.spring.ServerLockRegistry;

/** A holder must not rely on a lease that may have ended, also when two causes come together. */
class LostLeaseTest extends Fixture {
    LostLeaseTest() {
        super(Library.LETTUCE);
    }

    @Test
    void aTakeOverDoesNotResendItsBinding() throws Exception {
        var proxy = keep(new Proxy(server));
        var worker = connect(proxy.url());
        var session = locks.options().session(true).retryFor(Duration.ofMinutes(1));
        String owner = locks.acquire("k").handOver();

        var binding = proxy.keepRequest("SESSION");
        assertThrows(LockException.class, () -> worker.takeOver("k", owner, session));
        assertTrue(binding.isDone());
        assertEquals(0, proxy.countRequests("SESSION"));

        // The proxy lets further bindings through, so a second copy would have succeeded.
        worker.takeOver("other", locks.acquire("other").handOver(), session).close();
    }

    @Test
    void aWriterThatBecomesAReaderLearnsThatItsLockWasBroken() {
        var both = locks.getReadWriteLock("k");
        both.writeLock().lock();
        both.readLock().lock();

        server.call("LOCK.BREAK k");

        assertThrows(LockLostException.class, both.writeLock()::unlock);
        assertFalse(both.readLock().isHeldByCurrentThread());
    }

    @Test
    void anInnerUnlockReportsALoss() {
        lock.lock();
        lock.lock();
        lock.lock();
        lock.unlock();

        assertTrue(lock.forceUnlock());

        assertThrows(LockLostException.class, lock::unlock);
    }

    @Test
    void anInnerUnlockOfARegistryReportsALoss() {
        var registry = new ServerLockRegistry(locks, "orders", Duration.ofHours(1));
        Lock order = registry.obtain("42");
        order.lock();
        order.lock();
        order.lock();
        order.unlock();

        server.call("LOCK.BREAK orders:42");
        assertThrows(IllegalStateException.class, () -> registry.renewLock("42"));

        assertThrows(ConcurrentModificationException.class, order::unlock);
    }

    @Test
    void aMultiLockIsLostWithTheLeaseOfItsSecondKey() {
        // The thread holds the first key already, so the second one gets a lease of its own.
        lock.lock();
        ServerLock both = locks.getMultiLock("k", "second");
        both.lock();
        assertTrue(both.isHeldByCurrentThread());

        assertTrue(locks.getLock("second").forceUnlock());

        assertFalse(both.isHeldByCurrentThread());
        assertThrows(LockLostException.class, both::unlock);
        assertTrue(lock.isHeldByCurrentThread());
    }
}
