package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;

import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redis.clients.jedis.exceptions.JedisDataException;
import redislock.Lease;
import redislock.LockException;
import redislock.Locks;

/** A reply that the contract does not name is an error. */
@ParameterizedClass
@EnumSource(Library.class)
class ReplyTest extends Fixture {
    private static final String QUEUED = "+QUEUED\r\n";

    private final Proxy proxy;
    private final Locks far;

    ReplyTest(Library library) throws Exception {
        super(library);
        proxy = keep(new Proxy(server));
        far = connect(proxy.url());
        far.acquire("connect").close();
    }

    private void assertRejected(String reply, Executable call) {
        proxy.forgedReply = reply;
        assertSays(LockException.class, "from the server, but got", call);
        proxy.forgedReply = null;
    }

    @Test
    void onlyATokenForEachKeyIsARenewal() throws Exception {
        Lease two = far.acquireAll(List.of("a", "b"), far.options());
        assertRejected("*2\r\n:" + two.fence() + "\r\n" + QUEUED, two::renew);
        two.renew();
    }

    @Test
    void anUnknownOptionMeansThatTheModuleIsTooOld() {
        proxy.forgedReply = "-ERR unknown option 'HOLD'\r\n";

        LockException error = assertSays(LockException.class, "older than this library", () -> far.acquire("k"));
        assertTrue(error.getMessage().contains("must be upgraded first. The server said: ERR unknown option 'HOLD'"));
        assertFalse(error.isTransient());
    }

    /** Returns the message of a request's error, if the server refuses it as it refuses this command. */
    private String messageForErrorOf(Server source, String command) {
        String error = assertThrows(JedisDataException.class, () -> source.call(command))
                .getMessage();
        proxy.forgedReply = "-" + error + "\r\n";

        var once = far.options().waitFor(Duration.ZERO).retryFor(Duration.ZERO);
        return assertThrows(LockException.class, () -> far.acquire("k", once)).getMessage();
    }

    @Test
    void aLostMailboxDoesNotAskTheUserForANewOne() {
        String message = messageForErrorOf(server, "LOCK.NEXT forgotten 0");

        assertTrue(message.startsWith("NOMAILBOX this server has no such mailbox"), message);
        assertFalse(message.contains("LOCK.NEXT"), message);
    }

    @Test
    void aReplicaDoesNotAskTheUserToReadAMailbox() {
        Server replica = keep(new Server(Server.MODULE, "replicaof 127.0.0.1 " + server.port));
        String message = messageForErrorOf(replica, "LOCK.NEXT NEW 0");

        assertTrue(message.startsWith("READONLY a replica has no mailboxes"), message);
        assertFalse(message.contains("LOCK.NEXT"), message);
    }

    @Test
    void adviceForAnAdministratorIsKept() {
        String error = "NOREPLICAS this primary may have been replaced. An administrator can send LOCK.QUARANTINE END";
        proxy.forgedReply = "-" + error + "\r\n";

        var once = far.options().waitFor(Duration.ZERO).retryFor(Duration.ZERO);
        assertSays(LockException.class, error, () -> far.acquire("k", once));
    }

    @Test
    void theQueriesOfAServerLockCheckTheirReplies() throws Exception {
        far.acquire("k");
        assertTrue(far.getLock("k").isLocked());

        assertRejected(QUEUED, far.getLock("k")::isLocked);
        assertRejected(QUEUED, far.getLock("k")::remainTimeToLive);
    }
}
