package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;

import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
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

    @Test
    void theQueriesOfAServerLockCheckTheirReplies() throws Exception {
        far.acquire("k");
        assertTrue(far.getLock("k").isLocked());

        assertRejected(QUEUED, far.getLock("k")::isLocked);
        assertRejected(QUEUED, far.getLock("k")::remainTimeToLive);
    }
}
