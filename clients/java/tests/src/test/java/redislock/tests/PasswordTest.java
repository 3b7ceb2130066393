package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.PrintWriter;
import java.io.StringWriter;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Protocol.Command;
import redislock.Lease;
import redislock.LockException;
import redislock.LockOptions;
import redislock.Locks;

/** After a refused login and in an outage, no log line, exception or printed object shows a password. */
class PasswordTest {
    private static final String MARK = "hunter2";
    private static final String PASSWORD = MARK + "-primary";
    private static final String SENTINEL_PASSWORD = MARK + "-sentinel";
    private static final Duration BRIEFLY = Duration.ofMillis(300);

    @AutoClose
    private final Server primary = new Server(Server.MODULE, "requirepass " + PASSWORD);

    @AutoClose
    private final Server sentinel = new Server(
            "requirepass " + SENTINEL_PASSWORD,
            "sentinel monitor locks 127.0.0.1 " + primary.port + " 1",
            "sentinel auth-pass locks " + PASSWORD);

    @AutoClose
    private final LogLines log = new LogLines();

    @ParameterizedTest
    @EnumSource(Library.class)
    void directly(Library library) throws Exception {
        showsNoPassword(library.client("redis://:" + PASSWORD + "@127.0.0.1:" + primary.port));
    }

    @ParameterizedTest
    @EnumSource(Library.class)
    void throughSentinel(Library library) throws Exception {
        showsNoPassword(library.sentinelClient("locks", PASSWORD, SENTINEL_PASSWORD, sentinel.port));
    }

    private void showsNoPassword(AutoCloseable client) throws Exception {
        try (client;
                Locks locks = Locks.of(client, Support.LONG)) {
            Lease lease = locks.acquire("guarded-by-password", locks.options().ttl(Duration.ofSeconds(6)));

            refuseLogins(sentinel, SENTINEL_PASSWORD);
            refuseLogins(primary, PASSWORD);
            failToLock(locks, lease);

            sentinel.kill();
            primary.kill();
            failToLock(locks, lease);

            log.await("guarded-by-password");
            assertEquals(0, log.count(MARK));
        }
    }

    private static void refuseLogins(Server server, String password) {
        try (var admin = new Jedis("127.0.0.1", server.port, 60_000)) {
            admin.auth(password);
            admin.sendCommand(Command.ACL, "SETUSER", "default", "resetpass", ">another");
            admin.sendCommand(Command.CLIENT, "KILL", "USER", "default");
        }
    }

    private static void failToLock(Locks locks, Lease lease) {
        var text = new StringWriter();
        var printer = new PrintWriter(text);
        LockOptions briefly = locks.options().waitFor(BRIEFLY).retryFor(BRIEFLY);

        assertThrows(LockException.class, () -> locks.acquire("free", briefly)).printStackTrace(printer);
        assertThrows(RuntimeException.class, () -> lease.renew(Duration.ofSeconds(6), BRIEFLY))
                .printStackTrace(printer);
        printer.println(List.of(locks, lease, briefly, locks.getLock("free"), locks.health(Duration.ZERO)));

        assertFalse(text.toString().contains(MARK), text.toString());
    }
}
