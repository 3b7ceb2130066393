package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redislock.Lease;
import redislock.LockException;
import redislock.LockLostException;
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
    void onlyATokenIsAGrant() throws Exception {
        for (String reply : List.of(QUEUED, "+PENDING\r\n", ":7\r\n", "*2\r\n:1\r\n:0\r\n", "*0\r\n")) {
            assertRejected(reply, () -> far.acquire("k", Duration.ZERO));

            // The server has granted the request, so the client releases it.
            far.acquire("k", Duration.ZERO).close();
        }
    }

    @Test
    void onlyATokenForEachKeyIsARenewal() throws Exception {
        Lease one = far.acquire("k");
        assertRejected(QUEUED, one::renew);
        assertRejected(":0\r\n", one::renew);
        one.renew();

        Lease two = far.acquireAll(List.of("a", "b"), far.options());
        assertRejected("*1\r\n:" + two.fence() + "\r\n", two::renew);
        assertRejected("*2\r\n:" + two.fence() + "\r\n" + QUEUED, two::renew);
        two.renew();
    }

    @Test
    void queriesAndReleasesCheckTheirReplies() throws Exception {
        Lease lease = far.acquire("k");
        assertTrue(far.getLock("k").isLocked());

        assertRejected(QUEUED, far.getLock("k")::isLocked);
        assertRejected(QUEUED, far.getLock("k")::remainTimeToLive);
        assertRejected(QUEUED, lease::close);
    }

    @Test
    void aLowerTokenIsALoss() throws Exception {
        Lease lease = far.acquire("k");
        long fence = lease.fence();

        proxy.forgedReply = ":" + (fence - 1) + "\r\n";
        assertSays(LockLostException.class, "earlier grant", lease::renew);
        assertEquals(fence, lease.fence());
        assertFalse(lease.isHeld());
    }

    @Test
    void theLossOfOneKeyReleasesTheOthers() throws Exception {
        Lease lease = far.acquireAll(List.of("a", "b"), far.options());
        server.call("LOCK.BREAK a");

        assertThrows(LockLostException.class, lease::renew);
        until(() -> !server.has("b"));
    }
}
