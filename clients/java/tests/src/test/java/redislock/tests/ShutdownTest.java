package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import io.lettuce.core.RedisClient;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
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
