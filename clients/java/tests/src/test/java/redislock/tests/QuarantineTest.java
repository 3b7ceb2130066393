package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.start;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.Test;
import redislock.Lease;
import redislock.LockException;
import redislock.Locks;
import redislock.ServerLock;
import redislock.spring.ServerLockProvider;
import redislock.spring.ServerLockRegistry;

/** Locks on a primary with the setting replicas. */
class QuarantineTest extends Fixture {
    QuarantineTest() {
        super(Library.LETTUCE);
    }

    @Test
    void aJobMayHaveALongerLeaseThanTheQuarantine() throws Exception {
        Server primary = keep(new Group(30_000)).primary;
        var provider = new ServerLockProvider(connect(primary.url()), "prod");
        var tenMinutes = new LockConfiguration(Instant.now(), "report", Duration.ofMinutes(10), Duration.ZERO);

        var job = provider.lock(tenMinutes).orElseThrow();
        assertTrue(primary.ttl(SpringTest.JOB) > 300_000);
        assertTrue(provider.lock(tenMinutes).isEmpty());

        job.unlock();
        assertFalse(primary.has(SpringTest.JOB));
    }

    @Test
    void holdersReclaimTheirLeasesUnlessTheyCannotKnowThatTheyRun() throws Exception {
        Group group = keep(new Group(600_000));
        Server primary = group.primary;
        Locks own = connect(primary.url());
        ServerLock both = own.getMultiLock("a", "b");
        both.lock();
        var registry = new ServerLockRegistry(own, "orders", Duration.ofHours(1));
        registry.obtain("42").lock();
        var job = new ServerLockProvider(own, "prod").lock(SpringTest.job(0)).orElseThrow();
        Lease session = own.acquire("session", own.options().session(true));
        Lease takenOver = own.takeOver("taken", own.acquire("taken").handOver(), own.options());

        group.beginQuarantine();

        both.lease().renew(Duration.ofHours(2));
        registry.renewLock("42", Duration.ofHours(2));
        assertTrue(job.extend(Duration.ofHours(2), Duration.ZERO).isPresent());
        for (String key : List.of("a", "b", "orders:42", SpringTest.JOB)) {
            assertTrue(primary.ttl(key) > 3_600_000, key);
        }

        var ofSession = start(() -> assertThrows(LockException.class, session::renew));
        var ofDueJob = start(() -> assertDueJobFails(own));
        LockException refusal = assertThrows(LockException.class, takenOver::renew);
        assertEquals("QUARANTINE", refusal.code());
        assertFalse(refusal.getMessage().contains("RECLAIM"), refusal.getMessage());
        assertEquals("QUARANTINE", ofSession.result().get().code());
        ofDueJob.result().get();
    }

    private static RuntimeException assertDueJobFails(Locks locks) {
        var shedLock = new DefaultLockingTaskExecutor(new ServerLockProvider(locks, "due"));
        Runnable job = () -> fail("the job has run in a quarantine");

        return assertSays(RuntimeException.class, "QUARANTINE", () -> shedLock.executeWithLock(job, SpringTest.job(0)));
    }
}
