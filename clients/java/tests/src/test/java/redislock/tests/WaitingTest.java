package redislock.tests;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.until;

import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Protocol.Command;
import redislock.Lease;
import redislock.LockException;
import redislock.Locks;

/** What waiters cost, and what becomes of them. */
@ParameterizedClass
@EnumSource(Library.class)
class WaitingTest extends Fixture {
    WaitingTest(Library library) {
        super(library);
    }

    @Test
    void aWaiterNeedsNeitherAThreadNorAConnection() throws Exception {
        closeThePoolsConnection();
        Lease holder = locks.acquire("k");
        int threads = ManagementFactory.getThreadMXBean().getThreadCount();
        var waiters = waiters(locks, 500);

        assertTrue(ManagementFactory.getThreadMXBean().getThreadCount() < threads + 50);
        until(() -> server.call("CLIENT LIST").toString().lines().count() == 3);
        holder.close();
        CompletableFuture.anyOf(waiters.toArray(CompletableFuture<?>[]::new)).get();
    }

    @Test
    void waitersKeepTheirOrderWhenTheServerForgetsThem() throws Exception {
        // By default, the change of roles below would stop all grants for 30 seconds.
        Server forgetful = keep(new Server(Server.MODULE + " quarantine no"));
        Locks own = connect(forgetful.url());
        Lease holder = own.acquire("k");

        // Requests that are under way at the same time have no order, so these come one after the other.
        var waiters = new ArrayList<CompletableFuture<Lease>>();
        while (waiters.size() < 20) {
            waiters.add(own.acquireAsync("k"));
            forgetful.awaitWaiters("k", waiters.size());
        }

        // A replica sends its waiters away. This one is a primary again before it has lost its lock.
        var primary = keep(new Server(Server.MODULE));
        try (var admin = new Jedis("127.0.0.1", forgetful.port, 60_000)) {
            admin.sendCommand(Command.MULTI);
            admin.sendCommand(Command.CONFIG, "RESETSTAT");
            admin.sendCommand(Command.REPLICAOF, "127.0.0.1", Integer.toString(primary.port));
            admin.sendCommand(Command.REPLICAOF, "NO", "ONE");
            admin.sendCommand(Command.EXEC);
        }

        until(() -> forgetful.says("INFO commandstats", "lock.reenter"));
        forgetful.awaitWaiters("k", 20);
        holder.close();
        assertServedInOrder(waiters);
    }

    @Test
    void aWaitWithoutItsPermissionFailsUntilTheUserGetsIt() throws Exception {
        Locks anna = connectWithoutLockNext();
        Lease holder = anna.acquire("k");
        assertFalse(anna.getLock("k").tryLock());

        LockException error = assertSays(LockException.class, "+lock.next", anna.getLock("k")::lock);
        assertTrue(error.getMessage().contains("LOCK.NEXT"));
        assertEquals("NOPERM", error.code());
        assertFalse(error.isTransient());
        assertEquals(List.of(), server.call("LOCK.WAITERS k"));

        server.call("ACL SETUSER anna +lock.next");
        var waiter = anna.acquireAsync("k");
        server.awaitWaiters("k", 1);
        holder.close();
        waiter.get().close();
    }

    @Test
    void aBurstOfFreeLocksDoesNotAskForTheMissingPermissionAgain() throws Exception {
        Locks anna = connectWithoutLockNext();
        takeFreeLocksAtOnce(anna);
        assertTrue(server.says("INFO errorstats", "noperm"));

        server.call("CONFIG RESETSTAT");
        takeFreeLocksAtOnce(anna);
        assertFalse(server.says("INFO errorstats", "noperm"));
    }

    private void takeFreeLocksAtOnce(Locks source) throws Exception {
        // The pause lets the requests pile up.
        server.call("CLIENT PAUSE 100 WRITE");
        var requests = IntStream.range(0, 100)
                .mapToObj(number -> source.acquireAsync("free:" + number))
                .toList();

        for (var request : requests) {
            request.get().close();
        }
    }

    private Locks connectWithoutLockNext() {
        server.call("ACL SETUSER anna on >secret ~* +@connection +lock.reenter +lock.renew +lock.release");
        return connect("redis://anna:secret@127.0.0.1:" + server.port);
    }

    @Test
    void aRequestForAKeyWithDataNamesTheKey() {
        server.call("RPUSH stock 5");

        LockException error = assertSays(LockException.class, "the key stock holds", () -> locks.acquire("stock"));
        assertTrue(error.getMessage().contains("a lock needs its own key"));
        assertEquals("WRONGTYPE", error.code());

        assertSays(LockException.class, "one of the keys k,stock holds", locks.getMultiLock("k", "stock")::tryLock);
        assertFalse(server.has("k"));
    }

    @Test
    void closingFinishesReleasesAndLeavesNoWaiter() throws Exception {
        connect(server.url()).acquire("k");
        var waiters = waiters(locks, 5);
        var leases = new ArrayList<Lease>();
        for (int i = 0; i < 50; i++) {
            leases.add(locks.acquire("own:" + i));
        }

        server.call("CLIENT PAUSE 300 WRITE");
        leases.forEach(Lease::closeAsync);
        locks.close();

        assertEquals(1L, server.call("DBSIZE"));
        assertEquals(List.of(), server.call("LOCK.WAITERS k"));
        waiters.forEach(waiter -> assertSays(ExecutionException.class, "is closed", waiter::get));
    }

    @Test
    void closingTheProgramsClientEndsTheWaits() throws Exception {
        locks.acquire("k");
        AutoCloseable client = library.client(server.url());
        var waiters = waiters(keep(Locks.of(client, Support.LONG)), 5);

        client.close();
        waiters.forEach(
                waiter -> assertSays(ExecutionException.class, "client is closed", () -> waiter.get(1, MINUTES)));
        server.awaitWaiters("k", 0);
    }

    @Test
    void aSilentConnectionIsReplacedWithinTheTtl() throws Exception {
        var proxy = keep(new Proxy(server));
        Lease lease = connect(proxy.url()).acquire("k", locks.options().ttl(Duration.ofSeconds(8)));
        server.call("CONFIG RESETSTAT");

        proxy.silencePresentConnections();
        until(() -> server.says("INFO commandstats", "lock.renew") || !lease.isHeld());
        lease.close();
    }

    /** A client of Jedis connects when it is made, and that connection is not one of the locks. */
    private void closeThePoolsConnection() {
        server.call("CLIENT KILL TYPE normal");
    }

    private List<CompletableFuture<Lease>> waiters(Locks source, int count) throws Exception {
        var waiters =
                Stream.generate(() -> source.acquireAsync("k")).limit(count).toList();
        server.awaitWaiters("k", count);
        return waiters;
    }

    private static void assertServedInOrder(List<CompletableFuture<Lease>> waiters) throws Exception {
        for (var waiter : waiters) {
            waiter.get().close();
        }
    }
}
