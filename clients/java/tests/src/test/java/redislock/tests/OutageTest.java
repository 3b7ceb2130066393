package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;

import java.time.Duration;
import java.util.concurrent.CompletionException;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redislock.Lease;
import redislock.LockLostException;

/** What a program sees of a server that grants nothing. */
@ParameterizedClass
@EnumSource(Library.class)
class OutageTest extends Fixture {
    OutageTest(Library library) {
        super(library);
    }

    @Test
    void requestsThatWereNeverSentAreNotReleased() throws Exception {
        server.kill();
        var brief = locks.options().waitFor(Duration.ofMillis(1));
        var requests = IntStream.range(0, 100).mapToObj(i -> locks.acquireAsync("k" + i, brief));
        requests.toList().forEach(request -> assertThrows(CompletionException.class, request::join));
        locks.acquireAsync("cancelled").cancel(false);

        server.restart();
        locks.acquire("k");

        // Releases would be tried again at least once a second.
        Thread.sleep(1500);
        assertFalse(server.says("INFO commandstats", "lock.release"));
    }

    @Test
    void aLongRenewalCountsAfterAShortOneWithoutAnAnswer() throws Exception {
        var proxy = keep(new Proxy(server));
        proxy.keepRequest("LOCK.RENEW");
        Lease lease = connect(proxy.url()).acquire("k", locks.options().renew(false));
        lease.renew(Duration.ofSeconds(6));

        lease.renew(Duration.ofHours(1));
        Thread.sleep(6000);
        assertTrue(server.ttl("k") > 60_000);
        lease.close();
    }

    @Test
    void troubleIsLogged() throws Exception {
        // The log also gets the losses of leases that earlier tests have left, so the key is like no other.
        var log = keep(new LogLines());
        String key = "logged-" + library;
        Lease lease = locks.acquire(key, locks.options().ttl(Duration.ofSeconds(6)));
        server.kill();
        var waiter = locks.acquireAsync("line\nbreak");

        log.await("still waiting for line?break");
        log.await(key + " was lost at");
        assertFalse(lease.isHeld());
        assertTrue(log.count("could not renew " + key) > 0);

        server.restart();
        waiter.get().close();
    }

    @Test
    void aClosedLocksObjectTriesNoRenewal() throws Exception {
        var log = keep(new LogLines());
        String key = "abandoned-" + library;
        Lease lease = locks.acquire(key, locks.options().ttl(Duration.ofSeconds(6)));
        locks.close();

        log.await(key + " was lost at");
        assertEquals(0, log.count("could not renew " + key));
        assertSays(LockLostException.class, "this Locks object is closed", lease::check);
    }
}
