package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.isFreeForOthers;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.ValueSource;
import redislock.Holder;
import redislock.Lease;
import redislock.LockException;
import redislock.LockLostException;
import redislock.LockNotGrantedException;
import redislock.LockOptions;
import redislock.Locks;
import redislock.ServerLock;
import redislock.testing.InMemoryLocks;

/** The same tests on InMemoryLocks and on a real server. */
@ParameterizedClass(name = "in memory: {0}")
@ValueSource(booleans = {true, false})
class DoubleTest extends Fixture {
    private final Locks subject;

    DoubleTest(boolean inMemory) {
        super(Library.LETTUCE);
        subject = inMemory ? keep(new InMemoryLocks(Support.LONG)) : locks;
    }

    private void assertRefused(String key, LockOptions options) {
        assertThrows(LockNotGrantedException.class, () -> subject.acquire(key, options.waitFor(Duration.ofMillis(20))));
    }

    @Test
    void excludesAndCountsTokens() throws Exception {
        Lease first = subject.acquireAll(
                List.of("a", "k"), subject.options().label("first").session(true));
        assertEquals("first", subject.holders("k").get(0).label());
        assertRefused("a", subject.options());

        subject.acquireAsync("k").cancel(false);
        var waiter = subject.acquireAsync("k");
        first.close();

        assertTrue(waiter.get().fence() > first.fence());
        assertEquals(-2, subject.getLock("a").remainTimeToLive());
    }

    @Test
    void aFixedLeaseExpiresAndAWriterBecomesAReader() throws Exception {
        Lease fixed = subject.acquire(
                "k", subject.options().ttl(Duration.ofSeconds(1)).renew(false));
        var both = subject.getReadWriteLock("k");
        both.writeLock().lock();
        assertThrows(LockLostException.class, fixed::close);

        both.readLock().lock();
        assertFalse(isFreeForOthers(both.readLock()));
        both.writeLock().unlock();
        assertTrue(isFreeForOthers(both.readLock()));

        assertTrue(both.readLock().forceUnlock());
        assertTrue(isFreeForOthers(both.writeLock()));
    }

    @Test
    void countsPermits() throws Exception {
        LockOptions ten = subject.options().limit(10);
        ServerLock six = subject.getLock("k", subject.options().permits(6).limit(10));
        six.lock();
        assertTrue(six.tryLock());
        assertSays(IllegalArgumentException.class, "from 6 to 7", subject.getLock("k", ten.permits(7))::lock);

        assertRefused("k", ten.permits(5));
        subject.acquire("k", ten.permits(3));
        subject.acquire("k", ten);
        assertRefused("k", ten);
        assertEquals(
                List.of(6, 3, 1),
                subject.holders("k").stream().map(Holder::permits).toList());

        assertSays(IllegalArgumentException.class, "limit of 10", () -> subject.acquire("k", ten.permits(11)));
    }

    @Test
    void aLossReachesTheHolder() throws Exception {
        Lease lease = subject.acquire("k");
        var told = new CountDownLatch(1);
        lease.onLost(told::countDown);

        if (subject instanceof InMemoryLocks memory) {
            assertTrue(memory.lose("k"));
            assertFalse(lease.isHeld());
        } else {
            server.call("LOCK.BREAK k");
        }

        assertThrows(LockLostException.class, lease::renew);
        told.await();
        assertTrue(subject.getLock("k").tryLock());
    }

    @Test
    void anOutageIsATransientErrorThatAWaitOutlasts() throws Exception {
        setDown(true);
        ServerLock once = subject.getLock("k", subject.options().retryFor(Duration.ZERO));
        assertEquals(
                "NOANSWER", assertThrows(LockException.class, once::tryLock).code());
        var waiter = subject.acquireAsync("k");

        setDown(false);
        waiter.get().close();
    }

    private void setDown(boolean down) throws Exception {
        if (subject instanceof InMemoryLocks memory) {
            memory.setDown(down);
        } else if (down) {
            server.kill();
        } else {
            server.restart();
        }
    }
}
