package redislock.tests;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.until;

import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Protocol.Command;
import redislock.Lease;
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
        Lease holder = locks.acquire("k");

        // Requests that are under way at the same time have no order, so these come one after the other.
        var waiters = new ArrayList<CompletableFuture<Lease>>();
        while (waiters.size() < 20) {
            waiters.add(locks.acquireAsync("k"));
            server.awaitWaiters("k", waiters.size());
        }

        // A replica sends its waiters away. This one is a primary again before it has lost its lock.
        var primary = keep(new Server(Server.MODULE));
        try (var admin = new Jedis("127.0.0.1", server.port, 60_000)) {
            admin.sendCommand(Command.MULTI);
            admin.sendCommand(Command.CONFIG, "RESETSTAT");
            admin.sendCommand(Command.REPLICAOF, "127.0.0.1", Integer.toString(primary.port));
            admin.sendCommand(Command.REPLICAOF, "NO", "ONE");
            admin.sendCommand(Command.EXEC);
        }

        until(() -> server.says("INFO commandstats", "lock.reenter"));
        server.awaitWaiters("k", 20);
        holder.close();
        assertServedInOrder(waiters);
    }

    @Test
    void aUserWithoutTheRightToReadAMailboxStillWaits() throws Exception {
        var log = keep(new LogLines());
        server.call("ACL SETUSER anna on >secret ~* +@connection +lock.reenter +lock.renew +lock.release");
        Locks anna = connect("redis://anna:secret@127.0.0.1:" + server.port);
        closeThePoolsConnection();
        Lease holder = anna.acquire("k");

        // In any order: a waiter that confirms its grant too late queues again.
        var first = anna.acquireAsync("k").thenAccept(Lease::close);
        var second = anna.acquireAsync("k").thenAccept(Lease::close);
        server.awaitWaiters("k", 2);
        holder.close();
        first.get();
        second.get();

        log.await("+lock.next");
        assertEquals(1, log.count("+lock.next"));
        until(() -> server.call("CLIENT LIST").toString().split("user=anna").length == 2);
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
