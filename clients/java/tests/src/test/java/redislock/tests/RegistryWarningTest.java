package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.Test;
import org.springframework.dao.CannotAcquireLockException;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import redislock.spring.ServerLockRegistry;

/** Spring's leader election hides the exceptions of a registry, so the registry logs those that no retry cures. */
class RegistryWarningTest extends Fixture {
    private static final String WARNING = "a retry will not help";

    private final LogLines log = keep(new LogLines());

    RegistryWarningTest() {
        super(Library.LETTUCE);
    }

    @Test
    void aMissingModuleIsLoggedOnce() throws Exception {
        Server plain = keep(new Server());

        assertWarnsOnce(new ServerLockRegistry(connect(plain.url()), "orders"), "lacks the redislock module");
    }

    @Test
    void aTtlAboveTheLimitIsLoggedOnce() throws Exception {
        assertWarnsOnce(new ServerLockRegistry(locks, "orders", Duration.ofDays(2)), "max-ttl");
    }

    @Test
    void aMissingPermissionIsLoggedOnce() throws Exception {
        server.call("ACL SETUSER default -lock.reenter");
        LockRegistryLeaderInitiator candidate = assertWarnsOnce(new ServerLockRegistry(locks, "orders"), "NOPERM");

        server.call("ACL SETUSER default +lock.reenter");
        until(candidate.getContext()::isLeader);
    }

    @Test
    void aBusyLockAndAShutdownAreNotLogged() {
        Lock order = new ServerLockRegistry(locks, "orders").obtain("42");
        server.call("LOCK.ACQUIRE orders:42 rival 600000");
        assertFalse(order.tryLock());

        locks.close();
        assertThrows(CannotAcquireLockException.class, order::tryLock);

        assertEquals(0, log.count(WARNING));
    }

    private LockRegistryLeaderInitiator assertWarnsOnce(ServerLockRegistry registry, String cause) throws Exception {
        var candidate = new LockRegistryLeaderInitiator(registry, new DefaultCandidate("me", "42"));
        candidate.start();
        keep(candidate::stop);
        log.await(cause);

        Lock order = registry.obtain("43");
        var error = assertThrows(CannotAcquireLockException.class, order::tryLock);
        assertTrue(error.getMessage().contains(cause), error.getMessage());

        assertEquals(1, log.count(WARNING));
        return candidate;
    }
}
