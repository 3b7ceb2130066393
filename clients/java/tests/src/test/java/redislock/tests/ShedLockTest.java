package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.time.Instant;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.Test;
import redislock.LockException;
import redislock.Locks;
import redislock.spring.ServerLockProvider;

/** What each method of ShedLock's provider and lock does in the server. */
class ShedLockTest extends Fixture {
    private static final String KEY = "job-lock:default:report";
    private static final Duration AT_MOST = Duration.ofMinutes(20);

    private final ServerLockProvider provider = new ServerLockProvider(locks);

    ShedLockTest() {
        super(Library.LETTUCE);
    }

    private static LockConfiguration job(Duration atMost) {
        return new LockConfiguration(Instant.now(), "report", atMost, Duration.ZERO);
    }

    @Test
    void aLockHasTheKeyOfItsProviderAndLastsForLockAtMostFor() {
        provider.lock(job(AT_MOST)).orElseThrow();
        new ServerLockProvider(locks, "prod", "shop").lock(job(AT_MOST)).orElseThrow();

        server.assertTtl(KEY, AT_MOST);
        server.assertTtl("shop:prod:report", AT_MOST);
    }

    @Test
    void theLockOfAJobThatHangsExpires() throws Exception {
        provider.lock(job(Duration.ofSeconds(2))).orElseThrow();

        until(() -> !server.has(KEY));
    }

    @Test
    void anExtensionSetsANewLockAtLeastFor() {
        SimpleLock held = provider.lock(job(AT_MOST)).orElseThrow();

        SimpleLock extended =
                held.extend(Duration.ofHours(2), Duration.ofMinutes(10)).orElseThrow();
        server.assertTtl(KEY, Duration.ofHours(2));

        extended.unlock();
        server.assertTtl(KEY, Duration.ofMinutes(10));
    }

    @Test
    void anErrorOfTheServerBecomesShedLocksException() {
        server.call("SET " + KEY + " data");
        assertSays(net.javacrumbs.shedlock.support.LockException.class, "WRONGTYPE", () -> provider.lock(job(AT_MOST)));

        server.call("DEL " + KEY);
        assertTrue(provider.lock(job(AT_MOST)).isPresent());
    }

    @Test
    void theDefaultOptionsNeitherShareALockNorEndIt() {
        var defaults = Support.LONG.shared(true).session(true).maxHold(Duration.ofMillis(1));
        var unusual = new ServerLockProvider(keep(Locks.of(keep(library.client(server.url())), defaults)));

        SimpleLock held = unusual.lock(job(AT_MOST)).orElseThrow();

        assertFalse(unusual.lock(job(AT_MOST)).isPresent());
        assertFalse(server.says("LOCK.INFO " + KEY, "session, 1"));
        assertTrue(held.extend(AT_MOST, Duration.ZERO).isPresent());
    }

    @Test
    void aCloseOrAnInterruptEndsTheRetriesOfAnExtension() throws Exception {
        var closed = new ServerLockProvider(locks, "closed");
        SimpleLock ofClosed = closed.lock(job(AT_MOST)).orElseThrow();
        SimpleLock ofInterrupted = provider.lock(job(AT_MOST)).orElseThrow();
        server.call("CONFIG SET min-replicas-to-write 1");

        var first = start(() -> assertThrows(LockException.class, () -> ofClosed.extend(AT_MOST, Duration.ZERO)));
        var second = start(() -> assertThrows(LockException.class, () -> ofInterrupted.extend(AT_MOST, Duration.ZERO)));
        closed.close();
        second.thread().interrupt();

        until(() -> first.result().isDone() && second.result().isDone());
        assertTrue(first.result().get().isTransient());
        assertTrue(second.result().get().isTransient());
    }
}
