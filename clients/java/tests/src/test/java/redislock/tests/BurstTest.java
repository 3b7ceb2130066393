package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redislock.Lease;
import redislock.LockOptions;
import redislock.Locks;

/** With the setting replicas, each renewal and each request without VIA costs a round trip to the replicas. */
@ParameterizedClass
@EnumSource(Library.class)
class BurstTest extends Fixture {
    private static final int BURST = 500;

    private final Proxy proxy;
    private final Locks far;

    BurstTest(Library library) throws Exception {
        super(library);
        proxy = keep(new Proxy(server));
        far = connect(proxy.url());
    }

    /** All requests are made before the connection is open, so they pile up on any machine. */
    private List<Lease> burst(int size, LockOptions options) throws Exception {
        server.suspend();
        var requests = IntStream.range(0, size)
                .mapToObj(i -> far.acquireAsync("k" + i, options))
                .toList();
        server.resume();
        return requests.stream().map(CompletableFuture::join).toList();
    }

    @Test
    void waitsForLongLeasesShareTheirConfirmations() throws Exception {
        burst(BURST, far.options());

        assertEquals((long) BURST, server.call("DBSIZE"));
        assertTrue(server.ttl("k" + (BURST - 1)) > 60_000);
        assertTrue(proxy.countRequests("LOCK.REENTER") - proxy.countRequests("VIA") < 10);
        assertEquals(0, proxy.countRequests("LOCK.RENEW"));
    }

    @Test
    void aBurstOfSessionLocksIsGranted() throws Exception {
        burst(100, far.options().session(true)).forEach(Lease::close);
        assertEquals(0, proxy.countRequests("VIA"));
    }

    @Test
    void readersThatConfirmTheirLeasesDelayNoOtherHolder() throws Exception {
        Proxy distance = linkToNewReplica();
        Server primary = distance.target;

        Locks own = connect(primary.url());
        Lease unrelated = own.acquire("unrelated");
        Lease writer = own.acquire("k");
        var reading = own.options().shared(true).ttl(Duration.ofSeconds(60));
        var readers = Stream.generate(() -> own.acquireAsync("k", reading))
                .limit(BURST)
                .toList();
        primary.awaitWaiters("k", BURST);

        distance.delay = 10;
        writer.close();
        until(() -> readers.stream().filter(Future::isDone).count() > 10);
        unrelated.renew();
        unrelated.close();
        assertTrue(readers.stream().filter(Future::isDone).count() < BURST / 2);

        readers.forEach(reader -> reader.cancel(false));
        readers.forEach(reader -> reader.thenAccept(Lease::close));
        until(() -> !primary.has("k"));
    }

    @Test
    void aBurstOfBackgroundRenewalsDelaysNoRelease() throws Exception {
        Proxy distance = linkToNewReplica();
        var requests = keep(new Proxy(distance.target));
        Locks own = connect(requests.url());
        Lease unrelated = own.acquire("unrelated");

        var brief = own.options().ttl(Duration.ofSeconds(9));
        var grants = IntStream.range(0, BURST)
                .mapToObj(i -> own.acquireAsync("k" + i, brief))
                .toList();
        List<Lease> leases = grants.stream().map(CompletableFuture::join).toList();

        distance.delay = 10;
        long before = requests.countRequests("LOCK.RENEW");
        until(() -> requests.countRequests("LOCK.RENEW") > before + 20);
        unrelated.close();
        assertTrue(requests.countRequests("LOCK.RENEW") < before + BURST / 2);

        distance.delay = 0;
        leases.forEach(Lease::closeAsync);
    }

    /** Starts a primary, and a replica that reaches it through the returned proxy. */
    private Proxy linkToNewReplica() throws Exception {
        String module = Server.MODULE + " replicas 1 quarantine-time 30000";
        Server primary = keep(new Server(module, "repl-diskless-sync-delay 0"));
        var link = keep(new Proxy(primary));
        keep(new Server(module, "replicaof 127.0.0.1 " + link.port()));

        Group.awaitGrants(primary, 1);
        return link;
    }
}
