package redislock.tests;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redislock.Lease;
import redislock.LockException;
import redislock.LockOptions;
import redislock.Locks;
import redislock.ServerLock;
import redislock.spring.ServerLockProvider;

/** The application decides how long a call waits. The tests count attempts, or read the limit in the error. */
@ParameterizedClass
@EnumSource(Library.class)
class FailFastTest extends Fixture {
    private static final LockOptions ONCE = Support.LONG.retryFor(Duration.ZERO);

    /** Even with the longest pauses, the default of 5 s has room for so many attempts. */
    private static final int ATTEMPTS_BY_DEFAULT = 10;

    FailFastTest(Library library) {
        super(library);
    }

    private Locks locksWith(String url, LockOptions options) throws Exception {
        Locks made = keep(Locks.of(keep(library.client(url)), options));
        made.acquire("connect").handOver();
        return made;
    }

    @SuppressWarnings("deprecation") // all versions have JedisPool
    private Locks withTimeout(String url, int millis) {
        if (library == Library.LETTUCE) {
            return connect(url + "?timeout=" + millis + "ms");
        }
        return locksOf(new redis.clients.jedis.JedisPool(URI.create(url), millis));
    }

    @Test
    void aShortTimeoutLimitsOnlyCallersWhoHoldNothing() throws Exception {
        Locks hurried = withTimeout(server.url(), 300);
        ServerLock held = hurried.getLock("held");
        held.lock(1, MINUTES);
        server.suspend();

        ServerLock free = hurried.getLock("k");
        for (Executable call : List.<Executable>of(free::tryLock, free::isLocked, hurried::ping)) {
            assertSays(LockException.class, "within 300 ms", call);
        }

        resumeSoon();
        assertTrue(held.isLocked());

        server.suspend();
        resumeSoon();
        assertTrue(held.tryLock());
        until(() -> !server.has("k"));
    }

    private void resumeSoon() throws Exception {
        start(() -> {
            Thread.sleep(1500);
            server.resume();
            return null;
        });
    }

    @Test
    void zeroMakesOneAttemptButReleasesAndExtensionsGoOn() throws Exception {
        Locks once = locksWith(server.url(), ONCE);
        Lease lease = once.acquire("held");
        var job = new ServerLockProvider(once, "prod").lock(SpringTest.job(0)).orElseThrow();
        server.call("CONFIG SET min-replicas-to-write 1");

        assertSays(LockException.class, "NOREPLICAS", once.getLock("k")::tryLock);
        assertSays(LockException.class, "NOREPLICAS", lease::renew);
        assertEquals(2, refusedWrites());

        var extension = start(() -> job.extend(Duration.ofHours(2), Duration.ZERO));
        until(() -> refusedWrites() > 4);
        lease.close();

        server.call("CONFIG SET min-replicas-to-write 0");
        assertTrue(extension.result().get().isPresent());
        until(() -> !server.has("held"));
    }

    private int refusedWrites() {
        Matcher count = Pattern.compile("NOREPLICAS:count=(\\d+)")
                .matcher(server.call("INFO errorstats").toString());
        return count.find() ? Integer.parseInt(count.group(1)) : 0;
    }

    @Test
    void aClientWithoutAnOfflineQueueRepeatsOnlyTransientRepliesAndAFewResets() throws Exception {
        var proxy = keep(new Proxy(server));
        var client = RedisClient.create(Library.NETTY, proxy.url());
        var rejects = ClientOptions.DisconnectedBehavior.REJECT_COMMANDS;
        client.setOptions(ClientOptions.builder().disconnectedBehavior(rejects).build());
        ServerLock hurried = locksOf(client).getLock("k");
        assertFalse(hurried.isLocked());

        server.call("CONFIG SET min-replicas-to-write 1");
        var attempt = start(() -> hurried.tryLock());
        until(() -> refusedWrites() > 1);
        server.call("CONFIG SET min-replicas-to-write 0");
        assertTrue(attempt.result().get());

        proxy.keepRequest("LOCK.INFO");
        assertTrue(hurried.isLocked());

        var error = proxy.duringAnOutage(() -> assertThrows(LockException.class, hurried::isLocked));
        assertEquals("NOANSWER", error.code());
        assertTrue(proxy.turnedAway() < ATTEMPTS_BY_DEFAULT, proxy.turnedAway() + " attempts");
    }

    @Test
    void aGuardedWriteIsNotSentAfterItsCallerHasGivenUp() throws Exception {
        var proxy = keep(new Proxy(server));
        Lease lease =
                locksWith(proxy.url(), ONCE.retryFor(Duration.ofMillis(200))).acquire("k");

        server.suspend();
        assertThrows(LockException.class, () -> lease.guarded("INCR", "count"));
        server.resume();

        Thread.sleep(500);
        assertEquals(0, proxy.countRequests("LOCK.GUARD"));
    }

    @Test
    void aNestedLockIsNotRepeatedAfterItsWait() throws Exception {
        lock.lock(1, MINUTES);
        server.call("CONFIG SET min-replicas-to-write 1");

        assertSays(LockException.class, "NOREPLICAS", () -> lock.tryLock(20, MILLISECONDS));
        assertTrue(refusedWrites() < ATTEMPTS_BY_DEFAULT, refusedWrites() + " attempts");

        server.call("CONFIG SET min-replicas-to-write 0");
        assertTrue(lock.tryLock(20, MILLISECONDS));
    }

    @Test
    void aRenewalThatArrivesAfterItsCallerHasGivenUpCutsNoTrustedLease() throws Exception {
        var proxy = keep(new Proxy(server));
        Lease lease = connect(proxy.url()).acquire("k");

        proxy.silencePresentConnections();
        Executable shorten = () -> lease.renew(Duration.ofMinutes(5), Duration.ofMillis(200));
        assertSays(LockException.class, "within 200 ms", shorten);
        assertTrue(lease.remaining().toMinutes() < 5);

        proxy.reset();
        lease.renew(Duration.ofHours(2));
        assertTrue(server.ttl("k") > MINUTES.toMillis(60));

        // The first renewal arrives now.
        assertEquals(lease.fence(), server.call("LOCK.RENEW k " + lease.owner() + " 300000"));
        assertTrue(server.ttl("k") > lease.remaining().toMillis());
        lease.close();
    }
}
