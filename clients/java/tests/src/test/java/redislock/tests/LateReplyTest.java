package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import java.time.Duration;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redislock.Lease;

/** A slow server answers a background renewal after its timeout, and leaves no time for a new connection. */
@ParameterizedClass
@EnumSource(Library.class)
class LateReplyTest extends Fixture {
    private static final Duration TTL = Duration.ofSeconds(9);

    private final Proxy proxy;
    private final Lease lease;

    LateReplyTest(Library library) throws Exception {
        super(library);
        proxy = keep(new Proxy(server));
        lease = connect(proxy.url()).acquire("k", locks.options().ttl(TTL));
    }

    @BeforeEach
    void stallUntilTheRenewalHasTimedOut() throws Exception {
        proxy.refuseNewConnections();
        server.suspend();

        // Only the next attempt asks for a new connection.
        until(() -> proxy.turnedAway() > 0);
    }

    @Test
    void theLateReplyExtendsTheLeaseFromWhenTheRenewalWasSent() throws Exception {
        proxy.silencePresentConnections();
        Duration before = lease.remaining();
        server.resume();

        until(() -> lease.remaining().compareTo(before) > 0 || !lease.isHeld());
        lease.check();

        // The renewal was sent at least one timeout ago, which is a fifth of the ttl.
        assertTrue(lease.remaining().compareTo(TTL.minus(TTL.dividedBy(5))) < 0);
    }

    @Test
    void theConnectionIsUsedAgainOnceItAnswers() throws Exception {
        long before = proxy.countRequests("LOCK.RENEW");
        server.resume();

        until(() -> proxy.countRequests("LOCK.RENEW") > before || !lease.isHeld());
        lease.check();
    }

    @Test
    void theLateReplyDoesNotUndoAShorterRenewal() throws Exception {
        Duration shorter = Duration.ofSeconds(2);
        proxy.silencePresentConnections();
        start(() -> {
            lease.renew(shorter);
            return null;
        });
        until(() -> lease.remaining().compareTo(shorter) < 0);
        server.resume();

        until(() -> {
            assertTrue(lease.remaining().compareTo(shorter) < 0);
            return !lease.isHeld();
        });
    }
}
