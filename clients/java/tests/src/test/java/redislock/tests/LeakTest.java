package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.elsewhere;
import static redislock.tests.Support.until;

import java.lang.ref.Reference;
import java.lang.ref.WeakReference;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.locks.Lock;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.Test;
import redislock.Lease;
import redislock.LockListener;
import redislock.LockOptions;
import redislock.Locks;
import redislock.spring.ServerLockProvider;
import redislock.spring.ServerLockRegistry;

/**
 * A lock or a wait that has ended leaves no timer, watcher or entry behind. Each of those would keep the garbage
 * collector from freeing the lease, and so a long-running program would run out of memory.
 */
class LeakTest extends Fixture {
    LeakTest() {
        super(Library.LETTUCE);
    }

    /** Runs the work, and waits until nothing refers to its result any more. */
    private static void assertCollected(Callable<Object> work) throws Exception {
        var result = new WeakReference<>(work.call());

        until(() -> {
            System.gc();
            return result.get() == null;
        });
    }

    /** The adapters don't show their leases. This keeps a weak reference to the last one that they have taken. */
    private class Observed extends Locks {
        private volatile WeakReference<Lease> last;

        @Override
        public LockOptions options() {
            return locks.options();
        }

        @Override
        public Lease acquireUninterruptibly(String key, LockOptions options) {
            Lease lease = locks.acquireUninterruptibly(key, options);
            last = new WeakReference<>(lease);
            return lease;
        }
    }

    @Test
    void aClosedLease() throws Exception {
        LockOptions renewed = locks.options();

        for (LockOptions options : List.of(renewed, renewed.renew(false), renewed.session(true))) {
            assertCollected(() -> {
                Lease lease = locks.acquire("k", options);
                lease.close();
                return lease;
            });
        }
    }

    @Test
    void aLostLeaseThatNobodyCloses() throws Exception {
        var options = locks.options().ttl(Duration.ofSeconds(1)).session(true).maxHold(Duration.ofMillis(1));

        // This keeps the connection of the sessions open.
        locks.acquire("other", locks.options().session(true));

        assertCollected(() -> locks.acquire("k", options));
    }

    @Test
    void aClosedLeaseThatALaterRequestHasNamed() throws Exception {
        assertCollected(() -> {
            Lease first = locks.acquire("first");
            locks.acquire("second", locks.options().holding(List.of(first)));
            first.close();
            return first;
        });
    }

    @Test
    void theListenerOfACancelledWait() throws Exception {
        locks.acquire("k");

        assertCollected(() -> {
            var listener = new LockListener() {};
            var waiter = locks.acquireAsync(
                    "k", locks.options().waitFor(Duration.ofHours(1)).listener(listener));
            server.awaitWaiters("k", 1);
            waiter.cancel(false);
            return listener;
        });
    }

    @Test
    void aServerLockThatIsUnlockedBeforeANewerOne() throws Exception {
        assertCollected(() -> {
            lock.lock();
            Lease lease = lock.lease();
            locks.getLock("newer").lock();
            lock.unlock();
            return lease;
        });
    }

    @Test
    void aThreadThatHasUnlockedAndEnded() throws Exception {
        assertCollected(() -> elsewhere(() -> {
            lock.lock();
            lock.unlock();
            return Thread.currentThread();
        }));
    }

    @Test
    void anUnlockedLockOfARegistry() throws Exception {
        var observed = keep(new Observed());
        Lock order = new ServerLockRegistry(observed, "lock:order", Duration.ofHours(1)).obtain("42");

        assertCollected(() -> {
            order.lock();
            order.unlock();
            return observed.last.get();
        });
        Reference.reachabilityFence(order);
    }

    @Test
    void anExpiredLockOfARegistryThatNobodyUnlocks() throws Exception {
        var observed = keep(new Observed());
        var registry = new ServerLockRegistry(observed, "lock:order", Duration.ofHours(1));

        assertCollected(() -> {
            registry.obtain("42").lock(Duration.ofSeconds(1));
            Lease expired = observed.last.get();
            until(() -> !expired.isHeld());

            // A thread forgets its lost holds when it has a thousand holds.
            for (int i = 0; i < 1000; i++) {
                registry.obtain("other:" + i).lock();
            }
            return expired;
        });
        Reference.reachabilityFence(registry);
    }

    @Test
    void theThreadOfAJobThatHasUnlockedOrExpired() throws Exception {
        var provider = keep(new ServerLockProvider(locks));

        assertCollected(() -> elsewhere(() -> {
            provider.lock(SpringTest.job(10)).orElseThrow().unlock();
            return Thread.currentThread();
        }));

        var brief = new LockConfiguration(Instant.now(), "brief", Duration.ofSeconds(1), Duration.ZERO);
        assertCollected(() -> elsewhere(() -> {
            provider.lock(brief).orElseThrow();
            return Thread.currentThread();
        }));
    }

    @Test
    void theLeaseOfAJobThatIsKeptForLockAtLeastFor() throws Exception {
        var observed = keep(new Observed());
        var provider = keep(new ServerLockProvider(observed, "prod"));

        assertCollected(() -> {
            provider.lock(SpringTest.job(10)).orElseThrow().unlock();
            return observed.last.get();
        });
        assertTrue(server.has(SpringTest.JOB));
    }
}
