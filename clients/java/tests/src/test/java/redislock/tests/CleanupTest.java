package redislock.tests;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.elsewhere;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.Lock;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import redislock.Lease;
import redislock.LockLostException;
import redislock.LockOptions;
import redislock.Locks;
import redislock.ServerLock;
import redislock.spring.ServerLockRegistry;

/** What a release, a loss and a cancellation undo, and what they leave alone. */
class CleanupTest extends Fixture {
    private static final List<String> KEYS = List.of("a", "k");

    CleanupTest() {
        super(Library.LETTUCE);
    }

    @Test
    void aClosedLeaseIsNotHeldAndStartsNoAction() throws Exception {
        Lease released = locks.acquire("released");
        released.close();
        assertFalse(released.isHeld());

        var afterClose = new CompletableFuture<Void>();
        Lease closed = lostLease("closed");
        assertThrows(LockLostException.class, closed::close);
        closed.onLost(() -> afterClose.complete(null));

        var whileOpen = new CompletableFuture<Void>();
        lostLease("open").onLost(() -> whileOpen.complete(null));
        whileOpen.get();
        assertFalse(afterClose.isDone());
    }

    private Lease lostLease(String key) throws Exception {
        Lease lease = locks.acquire(key);
        server.call("LOCK.BREAK " + key);
        assertThrows(LockLostException.class, lease::renew);
        return lease;
    }

    @Test
    void aReleaseLeavesTheOtherSessionsOnItsConnection() throws Exception {
        LockOptions session = locks.options().session(true);
        Lease first = locks.acquire("first", session);
        Lease second = locks.acquire("second", session);

        first.close();
        second.check();

        server.call("CLIENT KILL TYPE normal");
        until(() -> !second.isHeld());
    }

    @Test
    void aReleaseLeavesTheOtherLeasesWatchingForFailovers() throws Exception {
        var client = new AtomicReference<>(keep(library.client(server.url())));
        Supplier<AutoCloseable> clients = client::get;
        Locks moving = keep(Locks.of(clients, Support.LONG));
        Lease first = moving.acquire("first");
        Lease second = moving.acquire("second");

        first.close();
        second.check();

        // The next command goes to a server that has never had the second lease.
        client.set(keep(library.client(keep(new Server(Server.MODULE)).url())));
        moving.ping();
        until(() -> !second.isHeld());
    }

    @Test
    void aHandOverLeavesNoRenewalUnderWay() throws Exception {
        var proxy = keep(new Proxy(server));
        Lease lease = connect(proxy.url()).acquire("k");

        proxy.delay = 300;
        start(() -> {
            lease.renew(Duration.ofMinutes(10));
            return null;
        });
        until(() -> proxy.countRequests("LOCK.RENEW") > 0);
        lease.handOver();

        server.assertTtl("k", Duration.ofMinutes(10));
    }

    @Test
    void aLeaseThatLosesOneKeyReleasesTheOthers() throws Exception {
        Lease lease = locks.acquireAll(KEYS, locks.options());
        server.call("LOCK.BREAK a");

        assertThrows(LockLostException.class, lease::renew);

        until(() -> !server.has("k"));
    }

    @Test
    void aReleaseOfSeveralKeysLeavesDataThatHasReplacedOneOfThem() throws Exception {
        Lease lease = locks.acquireAll(KEYS, locks.options());
        server.call("SET a data");

        assertThrows(LockLostException.class, lease::close);

        until(() -> !server.has("k"));
        assertEquals("data", server.call("GET a"));
    }

    @Test
    void anUnlockOfAMultiLockGoesOnAfterALostKey() {
        // The thread holds the first key already, so the second one gets a lease of its own.
        ServerLock first = locks.getLock("a");
        ServerLock both = locks.getMultiLock("a", "k");
        first.lock();
        both.lock();
        assertTrue(first.forceUnlock());

        assertThrows(LockLostException.class, both::unlock);

        assertFalse(server.has("k"));
    }

    @Test
    void aLateUnlockLeavesTheNextThreadsLockInTheRegistry() throws Exception {
        var registry = new ServerLockRegistry(locks, "lock:order", Duration.ofHours(1));
        Lock order = registry.obtain("42");
        order.lock();
        server.call("LOCK.BREAK lock:order:42");
        assertTrue(elsewhere(() -> order.tryLock()));

        assertThrows(ConcurrentModificationException.class, order::unlock);

        registry.renewLock("42", Duration.ofHours(2));
        server.assertTtl("lock:order:42", Duration.ofHours(2));
    }

    @Test
    void aNestedLockOfARegistryReleasesALostLeaseThatTheServerStillHas() throws Exception {
        Locks once = keep(Locks.of(keep(library.client(server.url())), Support.LONG.retryFor(Duration.ZERO)));
        var registry = new ServerLockRegistry(once, "lock:order", Duration.ofHours(1));
        Lock order = registry.obtain("42");
        order.lock();

        // The holder counts a shorter ttl even if the renewal fails, so only the holder's deadline passes.
        server.call("CONFIG SET min-replicas-to-write 1");
        assertThrows(RuntimeException.class, () -> registry.renewLock("42", Duration.ofMillis(3)));
        Thread.sleep(10);
        server.call("CONFIG SET min-replicas-to-write 0");

        assertTrue(order.tryLock(1, MINUTES));
        order.unlock();
        assertThrows(ConcurrentModificationException.class, order::unlock);
    }

    @Test
    void aCancellationLeavesTheOtherWaitersInTheirPlaces() throws Exception {
        Lease holder = locks.acquire("k");
        var cancelled = locks.acquireAsync("k");
        server.awaitWaiters("k", 1);
        var second = locks.acquireAsync("k");
        server.awaitWaiters("k", 2);
        server.call("CONFIG RESETSTAT");

        cancelled.cancel(false);
        server.awaitWaiters("k", 1);
        holder.close();

        second.get().close();
        assertFalse(server.says("INFO commandstats", "lock.reenter"));
    }

    @Test
    void aCancellationReleasesAllKeysOfAnUnreadGrant() throws Exception {
        var proxy = keep(new Proxy(server));
        Locks far = connect(proxy.url());
        far.ping();

        proxy.dropsReplies = true;
        var request = far.acquireAllAsync(KEYS, far.options());
        until(() -> server.has("k"));
        request.cancel(false);
        proxy.reset();

        until(() -> server.call("DBSIZE").equals(0L));
    }

    @Test
    void aRequestThatArrivesAfterItsCancellationIsReleased() throws Exception {
        var proxy = keep(new Proxy(server));
        Locks far = connect(proxy.url());
        var late = proxy.keepRequest("LOCK.REENTER");
        Lease holder = locks.acquire("k");

        var request = far.acquireAsync("k");
        server.awaitWaiters("k", 1);
        request.cancel(false);
        server.awaitWaiters("k", 0);
        holder.close();

        assertLateRequestIsReleased(late.get());
    }

    @Test
    void aRequestThatItsCancellationOvertakesIsReleased() throws Exception {
        var proxy = keep(new Proxy(server));
        var client = new AtomicReference<>(keep(library.client(proxy.url())));
        Supplier<AutoCloseable> clients = client::get;
        Locks moving = keep(Locks.of(clients, Support.LONG));
        moving.ping();
        server.call("CONFIG RESETSTAT");

        proxy.delay = 500;
        var request = moving.acquireAsync("k");
        until(() -> proxy.countRequests("LOCK.REENTER") > 0);

        // The release takes a new connection, which has no delay.
        client.set(keep(library.client(server.url())));
        request.cancel(false);

        until(() -> server.says("INFO commandstats", "lock.reenter"));
        until(() -> !server.has("k"));
    }

    @Test
    void aRequestThatArrivesAfterItsReleaseIsReleased() throws Exception {
        var proxy = keep(new Proxy(server));
        var late = proxy.keepRequest("LOCK.REENTER");

        connect(proxy.url()).acquire("k").close();

        assertLateRequestIsReleased(late.get());
    }

    private void assertLateRequestIsReleased(String request) throws Exception {
        List<?> grant = (List<?>) server.call(request);
        assertEquals(1L, grant.get(0));

        until(() -> !server.has("k"));
    }
}
