package redislock.tests;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.elsewhere;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.List;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.Test;
import org.springframework.dao.CannotAcquireLockException;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;
import redislock.Lease;
import redislock.spring.ServerLockRegistry;

/** Where Spring Integration relies on the manners of its own registry. */
class RegistryTest extends Fixture {
    private static final String KEY = "orders:42";

    private final ServerLockRegistry registry = new ServerLockRegistry(locks, "orders");
    private final Lock order = registry.obtain("42");

    RegistryTest() {
        super(Library.LETTUCE);
    }

    private LockRegistryLeaderInitiator candidate() {
        // With a lease of an hour, only the heartbeat can tell a leader of its loss.
        var own = new ServerLockRegistry(connect(server.url()), "orders", Duration.ofHours(1));
        own.setRenewalTaskScheduler(new ThreadPoolTaskScheduler());

        var initiator = new LockRegistryLeaderInitiator(own, new DefaultCandidate("me", "42"));
        initiator.setHeartBeatMillis(100);
        initiator.start();
        keep(initiator::stop);
        return initiator;
    }

    @Test
    void afterARestartThereIsOneLeader() throws Exception {
        var first = candidate();
        until(first.getContext()::isLeader);

        server.restart();
        var second = candidate();
        until(() -> first.getContext().isLeader() != second.getContext().isLeader() && waiters() == 1);

        var leader = first.getContext().isLeader() ? first : second;
        var follower = leader == first ? second : first;
        leader.stop();
        until(follower.getContext()::isLeader);
    }

    private int waiters() {
        return ((List<?>) server.call("LOCK.WAITERS " + KEY)).size();
    }

    @Test
    void aNestedLockTakesALostLockAgainForAllHolds() throws Exception {
        order.lock();
        server.call("LOCK.BREAK " + KEY);

        assertTrue(order.tryLock());
        order.unlock();
        assertTrue(server.has(KEY));

        assertSays(ConcurrentModificationException.class, "was lost at", order::unlock);
        assertFalse(server.has(KEY));
        assertThrows(IllegalStateException.class, order::unlock);
    }

    @Test
    void aNestedLockIsRefusedIfAnotherHasTheLostLock() throws Exception {
        order.lock();
        server.call("LOCK.BREAK " + KEY);
        Lease other = locks.acquire(KEY);
        assertFalse(order.tryLock(20, MILLISECONDS));
        other.close();

        order.lock();
        order.unlock();
        assertFalse(server.has(KEY));
        assertThrows(ConcurrentModificationException.class, order::unlock);
    }

    @Test
    void twoRegistriesInOneThreadAreSeparate() throws Exception {
        Lock brief = new ServerLockRegistry(locks, "orders", 1000).obtain("42");
        order.lock();
        assertFalse(brief.tryLock());
        order.unlock();

        brief.lock();
        order.lock();
        assertThrows(ConcurrentModificationException.class, brief::unlock);
        assertTrue(server.has(KEY));
        order.unlock();
    }

    @Test
    void anotherThreadMayRenewButNotUnlock() throws Exception {
        order.lock();
        assertEquals(order, registry.obtain("42"));
        elsewhere(() -> {
            registry.renewLock("42", Duration.ofHours(1));
            return assertThrows(IllegalStateException.class, order::unlock);
        });
        assertTrue(server.ttl(KEY) > 60_000);
        order.unlock();
    }

    @Test
    void aFormerHolderDoesNotRenewTheLeaseOfTheNextThread() throws Exception {
        order.lock();
        registry.renewLock("42");
        server.call("LOCK.BREAK " + KEY);
        elsewhere(() -> order.tryLock());

        assertSays(IllegalStateException.class, "was lost", () -> registry.renewLock("42", Duration.ofHours(1)));
        assertTrue(server.has(KEY));
        assertTrue(server.ttl(KEY) <= 60_000);
    }

    @Test
    void nestedLocksDoNotWearALongLeaseDown() throws Exception {
        order.lock();
        registry.renewLock("42", Duration.ofHours(1));

        for (int i = 0; i < 100; i++) {
            order.lock();
            order.unlock();
        }

        assertTrue(server.ttl(KEY) > Duration.ofMinutes(55).toMillis());
        order.unlock();
    }

    @Test
    void aDeadlockEndsOneWait() throws Exception {
        order.lock();
        var rival = start(() -> {
            registry.obtain("43").lock();
            order.lockInterruptibly();
            return true;
        });
        server.awaitWaiters(KEY, 1);

        assertSays(CannotAcquireLockException.class, "DEADLOCK", registry.obtain("43")::lock);
        order.unlock();
        assertTrue(rival.result().get());
    }
}
