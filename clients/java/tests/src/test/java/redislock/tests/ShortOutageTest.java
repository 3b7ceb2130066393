package redislock.tests;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redislock.Lease;
import redislock.LockException;
import redislock.Locks;
import redislock.ServerLock;
import redislock.spring.ServerLockProvider;

/** A call that does not wait for a lock still waits a moment for the server. */
@ParameterizedClass
@EnumSource(Library.class)
class ShortOutageTest extends Fixture {
    private final Proxy proxy;
    private final Locks far;

    ShortOutageTest(Library library) throws Exception {
        super(library);
        proxy = keep(new Proxy(server));
        far = connect(proxy.url());
        far.acquire("connect").close();
    }

    private <T> T inAnOutage(Callable<T> call) throws Exception {
        return proxy.duringAnOutage(() -> start(call)).result().get();
    }

    @Test
    void theKeepAliveProviderOfShedLockGoesOn() throws Exception {
        var hurried = new ScheduledThreadPoolExecutor(1) {
            @Override
            public ScheduledFuture<?> schedule(Runnable task, long delay, TimeUnit unit) {
                return super.schedule(task, 50, MILLISECONDS);
            }
        };
        keep(hurried::shutdownNow);
        var provider = new KeepAliveLockProvider(new ServerLockProvider(far, "prod"), hurried);
        var job = provider.lock(SpringTest.job(0)).orElseThrow();

        long extensions = proxy.duringAnOutage(() -> proxy.countRequests("LOCK.RENEW"));
        until(() -> proxy.countRequests("LOCK.RENEW") > extensions + 3);

        job.unlock();
        assertFalse(server.has(SpringTest.JOB));
    }

    @Test
    void aJobKeepsItsConnectionForTheTimeWhenTheServerIsFull() throws Exception {
        var job = new ServerLockProvider(far, "prod").lock(SpringTest.job(0)).orElseThrow();
        long before = proxy.countRequests("PING");
        until(() -> proxy.countRequests("PING") > before);

        server.call("CONFIG SET maxclients 1");
        job.extend(Duration.ofHours(2), Duration.ZERO).orElseThrow().unlock();
        assertEquals(List.of(), far.holders(SpringTest.JOB));
    }

    @Test
    void aJobsLockEndsAlthoughTheOutageOutlastsLockAtLeastFor() throws Exception {
        var configuration = new LockConfiguration(Instant.now(), "report", Duration.ofHours(1), Duration.ofSeconds(2));
        var job = new ServerLockProvider(far, "prod").lock(configuration).orElseThrow();
        assertTrue(server.has(SpringTest.JOB));

        proxy.duringAnOutage(() -> {
            job.unlock();
            return null;
        });
        until(() -> !server.has(SpringTest.JOB));
    }

    @Test
    void theUsualUnlockOfRedissonReleases() throws Exception {
        var thread = Executors.newSingleThreadExecutor();
        keep(thread::shutdownNow);
        ServerLock order = far.getLock("k");
        assertTrue(inAnOutage(() -> thread.submit(() -> order.tryLock()).get()));

        inAnOutage(() -> thread.submit(() -> {
                    if (order.isLocked() && order.isHeldByCurrentThread()) {
                        order.unlock();
                    }
                })
                .get());
        assertFalse(server.has("k"));
    }

    @Test
    void aTakeOverAndTheQueriesAreRepeated() throws Exception {
        String owner = locks.acquire("k").handOver();

        Lease lease = inAnOutage(() -> far.takeOver("k", owner, far.options()));
        assertTrue(inAnOutage(far.getLock("k")::remainTimeToLive) > 0);
        assertEquals(owner, inAnOutage(() -> far.holders("k")).get(0).owner());
        lease.close();
    }

    @Test
    void theProbeOfAnIdleConnectionNeedsNoPermission() throws Exception {
        Lease lease = far.acquire("k");
        if (server.says("INFO server", "redis_version:6.")) {
            assertSays(LockException.class, "needs Redis 7.0", () -> lease.guarded("INCR", "count"));
            return;
        }

        assertEquals(1L, lease.guarded("INCR", "count"));
        server.call("ACL SETUSER default -ping");
        Thread.sleep(1100);
        assertEquals(2L, lease.guarded("INCR", "count"));
        assertEquals(2, proxy.countRequests("LOCK.GUARD"));
    }
}
