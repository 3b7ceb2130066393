package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import io.lettuce.core.RedisClient;
import java.time.Duration;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redislock.Lease;
import redislock.LockException;
import redislock.LockLostException;
import redislock.Locks;
import redislock.spring.ServerLockProvider;

/** What is left when the program has closed its client or its Locks. */
@ParameterizedClass
@EnumSource(Library.class)
class ShutdownTest extends Fixture {
    ShutdownTest(Library library) {
        super(library);
    }

    /** This client of Lettuce has threads of its own, which end with it. */
    private AutoCloseable client() {
        return library == Library.LETTUCE ? RedisClient.create(server.url()) : library.client(server.url());
    }

    @Test
    void aHolderThatOutlivesBothStillReleases() throws Exception {
        AutoCloseable client = client();
        Locks closed = Locks.of(client, Support.LONG);
        Lease lease = closed.acquire("k");

        closed.close();
        client.close();
        assertSays(LockException.class, "is closed", () -> closed.acquire("other"));
        assertTrue(server.has("k"));

        lease.close();
        assertFalse(server.has("k"));
        until(() -> !server.says("CLIENT LIST", "cmd=lock."));
    }

    @Test
    void releasesThatOverlapAfterTheCloseAllArrive() throws Exception {
        var proxy = keep(new Proxy(server));
        Locks closed = connect(proxy.url());
        Lease first = closed.acquire("first");
        Lease second = closed.acquire("second");
        closed.close();

        // Both releases share a temporary connection, and the first one ends while the second still needs it.
        proxy.delay = 100;
        var release = first.closeAsync();
        until(() -> proxy.countRequests("LOCK.RELEASE") > 0);
        second.close();
        release.get();

        assertEquals(0L, server.call("DBSIZE"));
    }

    @Test
    void closingEndsTheConnectionsToSentinels() throws Exception {
        var sentinel = keep(new Server("sentinel monitor main 127.0.0.1 " + server.port + " 1"));
        AutoCloseable client = keep(library.sentinelClient("main", sentinel.port));
        Locks watched = Locks.of(client, Support.LONG);
        watched.acquire("k");
        until(() -> sentinel.says("CLIENT LIST", "cmd=subscribe"));

        watched.close();
        if (library == Library.JEDIS) {
            // This client has a subscription of its own.
            client.close();
        }

        until(() -> sentinel.says("INFO clients", "connected_clients:1\r"));
    }

    @Test
    void replacingTheClientEndsTheConnectionsToItsSentinels() throws Exception {
        var sentinel = keep(new Server("sentinel monitor main 127.0.0.1 " + server.port + " 1"));
        var current = new AtomicReference<>(keep(library.sentinelClient("main", sentinel.port)));
        Supplier<AutoCloseable> clients = current::get;
        Lease lease = keep(Locks.of(clients, Support.LONG)).acquire("k");
        until(() -> sentinel.says("CLIENT LIST", "cmd=subscribe"));

        current.getAndSet(keep(client())).close();
        lease.renew();

        until(() -> sentinel.says("INFO clients", "connected_clients:1\r"));
    }

    @Test
    void aReleaseAfterTheCloseLeavesNoThreadsOfLettuce() throws Exception {
        Set<String> before = poolsOfLettuce();
        AutoCloseable client = client();
        Lease lease = keep(Locks.of(client, Support.LONG)).acquire("k");

        // The threads of the client end with it, so the release needs new ones.
        client.close();
        lease.close();

        assertFalse(server.has("k"));
        until(() -> before.containsAll(poolsOfLettuce()));
    }

    /** The name of a thread is that of its pool, and a number. */
    private static Set<String> poolsOfLettuce() {
        return Thread.getAllStackTraces().keySet().stream()
                .map(Thread::getName)
                .filter(name -> name.startsWith("lettuce-"))
                .map(name -> name.substring(0, name.lastIndexOf('-')))
                .collect(Collectors.toSet());
    }

    @Test
    void aClosedClientRenewsNothing() throws Exception {
        AutoCloseable client = client();
        Lease lease = keep(Locks.of(client)).acquire("k", locks.options().ttl(Duration.ofSeconds(3)));
        client.close();

        until(() -> !lease.isHeld());
        assertSays(LockLostException.class, "lease ended without a renewal", lease::check);
    }

    @Test
    void aClientThatIsReplacedEndsNoRenewal() throws Exception {
        var current = new AtomicReference<>(client());
        Supplier<AutoCloseable> clients = current::get;
        AutoCloseable next = keep(client());
        Lease lease = keep(Locks.of(clients)).acquire("k", locks.options().ttl(Duration.ofSeconds(9)));

        current.getAndSet(next).close();
        server.call("CONFIG RESETSTAT");
        until(() -> server.says("INFO commandstats", "lock.renew") || !lease.isHeld());
        lease.close();
    }

    @Test
    void closingAProviderWaitsForAJobThatIsEnding() throws Exception {
        var provider = new ServerLockProvider(locks, "prod");
        var started = new CompletableFuture<Void>();
        Thread closer = Thread.currentThread();
        var closing = new CompletableFuture<Void>();
        start(() -> {
            var job = provider.lock(SpringTest.job(0)).orElseThrow();
            started.complete(null);
            until(() -> closing.isDone() && closer.getState() == Thread.State.WAITING);
            job.unlock();
            return null;
        });

        started.get();
        closing.complete(null);
        provider.close();
        assertFalse(server.has(SpringTest.JOB));
    }
}
