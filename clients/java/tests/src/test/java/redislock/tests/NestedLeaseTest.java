package redislock.tests;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.IntConsumer;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import redislock.Locks;
import redislock.ServerLock;
import redislock.spring.ServerLockRegistry;

/** A nested hold never shortens the lease that an outer hold was promised, and extends it only as far as it asks. */
class NestedLeaseTest extends Fixture {
    private static final String KEY = "lock:order:42";

    /** The two kinds of reentrant locks. */
    enum Kind {
        SERVER_LOCK,
        REGISTRY;

        /** Returns the call that takes a hold with a fixed lease of so many minutes. */
        IntConsumer lockOf(Locks locks) {
            if (this == SERVER_LOCK) {
                return minutes -> locks.getLock(KEY).lock(minutes, MINUTES);
            }

            var registry = new ServerLockRegistry(locks, "lock:order");
            return minutes -> registry.obtain("42").lock(Duration.ofMinutes(minutes));
        }
    }

    NestedLeaseTest() {
        super(Library.LETTUCE);
    }

    @Test
    void aSlightlyShorterHoldKeepsTheOuterLease() {
        IntConsumer lockFor = Kind.SERVER_LOCK.lockOf(locks);

        // After the allowance for clock drift, the holder relies on only 990 of these minutes.
        lockFor.accept(1000);
        lockFor.accept(992);

        server.assertTtl(KEY, Duration.ofMinutes(1000));
    }

    @ParameterizedTest
    @EnumSource(Kind.class)
    void aLongerHoldExtendsTheOuterLease(Kind kind) {
        IntConsumer lockFor = kind.lockOf(locks);

        lockFor.accept(1000);
        lockFor.accept(1008);

        server.assertTtl(KEY, Duration.ofMinutes(1008));
    }

    @Test
    void aShorterHoldKeepsTheOuterLeaseAfterAnUnansweredRenewal() throws Exception {
        var proxy = keep(new Proxy(server));
        IntConsumer lockFor = Kind.SERVER_LOCK.lockOf(connect(proxy.url()));
        lockFor.accept(5);

        // This renewal may still arrive, so from now on the holder relies on at most 10 minutes.
        var unanswered = proxy.keepRequest("LOCK.RENEW");
        lockFor.accept(10);
        assertTrue(unanswered.isDone());

        lockFor.accept(60);
        lockFor.accept(20);

        server.assertTtl(KEY, Duration.ofMinutes(60));
    }

    @Test
    void aShorterHoldKeepsAnExtensionThatIsUnderWay() throws Exception {
        var proxy = keep(new Proxy(server));
        var both = connect(proxy.url()).getReadWriteLock(KEY);
        both.writeLock().lock(5, MINUTES);
        both.readLock().lock();
        both.writeLock().lock(600, MINUTES);

        // The last hold has relied on the reader's renewals. When they end, it gets its time in the background.
        proxy.delay = 200;
        both.readLock().unlock();
        both.writeLock().lock(120, MINUTES);

        server.assertTtl(KEY, Duration.ofMinutes(600));
    }

    @Test
    void theRenewalsOfANestedHoldKeepTheOuterLeaseAfterAFailover() throws Exception {
        var client = new AtomicReference<>(keep(library.client(server.url())));
        Supplier<AutoCloseable> clients = client::get;
        ServerLock order = keep(Locks.of(clients, Support.LONG)).getLock(KEY);
        order.lock(600, MINUTES);
        order.lock();

        // As after a failover, the first command of a new client makes the library check each renewed lease.
        client.set(keep(library.client(server.url())));
        assertTrue(order.isLocked());
        until(() -> server.says("INFO commandstats", "lock.renew"));

        // This reply follows that of the renewal.
        assertTrue(order.isLocked());
        assertTrue(order.lease().remaining().toMinutes() > 580);
        server.assertTtl(KEY, Duration.ofMinutes(600));
    }

    @Test
    void aNestedHoldDoesNotRestoreALeaseThatItsHolderHasShortened() {
        ServerLock order = locks.getLock(KEY);
        order.lock(600, MINUTES);

        order.lease().renew(Duration.ofMinutes(10));
        server.assertTtl(KEY, Duration.ofMinutes(10));

        order.lock(20, MINUTES);
        server.assertTtl(KEY, Duration.ofMinutes(20));
    }

    @Test
    void nestedFixedHoldsStillExpire() throws Exception {
        var brief = locks.options().ttl(Duration.ofSeconds(2)).renew(false);
        ServerLock order = locks.getLock(KEY, brief);

        order.lock();
        order.lock();

        until(() -> !server.has(KEY));
    }
}
