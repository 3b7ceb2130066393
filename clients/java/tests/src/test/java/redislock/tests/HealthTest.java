package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import redislock.Lease;
import redislock.LockException;
import redislock.LockHealth;
import redislock.Locks;

class HealthTest extends Fixture {
    private static final Duration GRACE = Duration.ofHours(1);

    HealthTest() {
        super(Library.LETTUCE);
    }

    private static void assertHealth(String code, boolean lasting, LockHealth health) {
        assertNotNull(health.error());
        assertEquals(code, health.error().code());
        assertEquals(lasting, health.lasting());
    }

    @Test
    void theRightsOfLocksAreEnoughAndEachIsNeeded() throws Exception {
        server.call("ACL SETUSER anna on >secret ~lock:* -@all +ping +lock.reenter +lock.renew +lock.release");
        Locks anna = connect("redis://anna:secret@127.0.0.1:" + server.port);
        assertNull(anna.health(GRACE).error());

        assertThrows(LockException.class, () -> anna.acquire("forbidden"));
        assertHealth("NOPERM", true, anna.health(GRACE));

        Lease lease = anna.acquire("lock:k");
        assertThrows(LockException.class, () -> anna.acquire("forbidden"));
        assertNull(anna.health(GRACE).error());

        for (String right : List.of("lock.reenter", "lock.renew", "lock.release")) {
            server.call("ACL SETUSER anna -" + right);
            assertHealth("NOPERM", true, anna.health(GRACE));
            server.call("ACL SETUSER anna +" + right);
        }

        lease.close();
        assertEquals(0L, server.call("DBSIZE"));
    }

    @Test
    void theAddressOfAReplicaIsLastingUnlessItWasAPrimary() {
        assertNull(locks.health(GRACE).error());
        server.call("REPLICAOF 127.0.0.1 "
                + keep(new Server(Server.MODULE, "repl-diskless-sync yes", "repl-diskless-sync-delay 600")).port);

        assertHealth("READONLY", false, locks.health(GRACE));
        assertHealth("READONLY", true, connect(server.url()).health(GRACE));
    }

    @Test
    void aMissingMajorityBecomesLastingButAQuarantineDoesNot() throws Exception {
        String module = Server.MODULE + " replicas 1 quarantine-time 600000";
        Server primary = keep(new Server(module, "repl-diskless-sync-delay 0"));
        Locks own = connect(primary.url());
        assertHealth("NOREPLICAS", false, own.health(GRACE));
        until(() -> own.health(Duration.ofMillis(100)).lasting());

        keep(new Server(module, "replicaof 127.0.0.1 " + primary.port));
        until(() -> primary.says("INFO everything", "lock_majority:1"));
        assertHealth("QUARANTINE", false, own.health(Duration.ZERO));

        // The time in a quarantine does not use up the grace of the next error.
        Duration soFar = own.health(GRACE).failingFor();
        primary.call("CONFIG SET min-replicas-to-write 2");
        assertHealth("NOREPLICAS", false, own.health(soFar));
        primary.call("CONFIG SET min-replicas-to-write 0");

        Group.awaitGrants(primary, 1);
        assertNull(own.health(Duration.ZERO).error());
    }

    @Test
    void aRetiredModuleIsLasting() {
        Locks own = connect(keep(new Server(Server.MODULE + " retire yes")).url());
        assertSays(LockException.class, "RETIRED", own.getLock("k")::tryLock);
        assertHealth("RETIRED", true, own.health(GRACE));
    }

    @Test
    void aTtlThatTheServerRefusesIsLastingUntilALockIsGranted() throws Exception {
        var tooLong = locks.options().ttl(Duration.ofDays(2));
        assertSays(LockException.class, "max-ttl", () -> locks.acquire("k", tooLong));
        assertHealth("ERR", true, locks.health(GRACE));

        locks.acquire("k").close();
        assertSays(LockException.class, "max-ttl", () -> locks.acquire("k", tooLong));
        assertNull(locks.health(GRACE).error());
    }

    @Test
    void fullMemoryShowsButIsNotLasting() {
        server.call("CONFIG SET maxmemory 1");
        assertHealth("OOM", false, locks.health(GRACE));

        server.call("CONFIG SET maxmemory 0");
        assertNull(locks.health(GRACE).error());
    }
}
