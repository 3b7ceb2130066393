package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.LogRecord;
import org.junit.jupiter.api.Test;
import redislock.Lease;
import redislock.LockException;
import redislock.LockListener;
import redislock.LockLostException;
import redislock.LockNotGrantedException;
import redislock.LockOptions;

class ListenerTest extends Fixture {
    ListenerTest() {
        super(Library.LETTUCE);
    }

    private static class Recorder implements LockListener {
        final List<String> events = new CopyOnWriteArrayList<>();
        final List<Duration> times = new CopyOnWriteArrayList<>();

        @Override
        public void granted(String name, Duration waited) {
            note("granted " + name, waited);
        }

        @Override
        public void refused(String name, Duration waited) {
            note("refused " + name, waited);
        }

        @Override
        public void failed(String name, Duration waited, LockException error) {
            note("failed " + name + " " + error.code(), waited);
        }

        @Override
        public void lost(String name, Duration held) {
            note("lost " + name, held);
        }

        @Override
        public void released(String name, Duration held) {
            note("released " + name, held);
        }

        private void note(String event, Duration time) {
            times.add(time);
            events.add(event);
            throw new IllegalStateException("a listener that fails gets the next event all the same");
        }
    }

    @Test
    void eachEventComesOnceWithItsTime() throws Exception {
        var recorder = new Recorder();
        var options = locks.options().listener(recorder).waitFor(Duration.ofMillis(100));

        Lease first = locks.acquire("k", options);
        assertThrows(LockNotGrantedException.class, () -> locks.acquire("k", options));
        locks.acquireAsync("k", options.waitFor(LockOptions.FOREVER)).cancel(false);
        first.close();

        server.call("SET text 1");
        assertThrows(LockException.class, () -> locks.acquire("text", options));

        Lease second = locks.acquireAll(List.of("a", "b"), options);
        server.call("LOCK.BREAK a");
        assertThrows(LockLostException.class, second::close);

        until(() -> recorder.events.size() >= 6);
        assertEquals(
                List.of("granted k", "refused k", "released k", "failed text WRONGTYPE", "granted a,b", "lost a,b"),
                recorder.events);
        assertTrue(recorder.times.get(1).compareTo(Duration.ZERO) > 0);
        assertTrue(recorder.times.get(2).compareTo(recorder.times.get(1)) >= 0);
    }

    @Test
    void aFixedLeaseThatExpiresIsLoggedOnlyIfItsHolderOverruns() throws Exception {
        var log = keep(new LogLines());
        var recorder = new Recorder();
        var fixed = locks.options().ttl(Duration.ofSeconds(1)).renew(false).listener(recorder);
        locks.acquire("left-to-expire", fixed);
        Lease overrun = locks.acquire("overrun", fixed);
        until(() -> recorder.events.containsAll(List.of("lost left-to-expire", "lost overrun")));

        assertThrows(LockLostException.class, overrun::close);
        log.await("overrun was lost");

        // After a stall, the log may name the key for another reason: a grant that came too late.
        assertEquals(0, log.count("left-to-expire was lost"));
    }

    @Test
    void aReleaseThatNeverArrivesIsNotReportedAsReleased() throws Exception {
        var recorder = new Recorder() {
            @Override
            public void expired(String name, Duration held) {
                events.add("expired " + name);
            }
        };
        var options = locks.options()
                .ttl(Duration.ofSeconds(4))
                .retryFor(Duration.ZERO)
                .listener(recorder);
        Lease renewed = locks.acquire("renewed", options);
        Lease fixed = locks.acquire("fixed", options.renew(false));

        server.kill();
        renewed.close();
        fixed.close();

        until(() -> recorder.events.size() >= 4);
        assertEquals(
                List.of("expired fixed", "lost renewed"),
                recorder.events.stream().skip(2).sorted().toList());
    }

    @Test
    void aListenerAndALoggerThatBlockStopNoRenewal() throws Exception {
        var blocked = new CompletableFuture<Void>();
        keep(() -> blocked.complete(null));
        keep(new LogLines() {
            @Override
            public void publish(LogRecord line) {
                blocked.join();
            }
        });
        var options = locks.options().ttl(Duration.ofSeconds(6)).listener(new LockListener() {
            @Override
            public void granted(String name, Duration waited) {
                blocked.join();
            }
        });

        locks.acquire("lost", options.maxHold(Duration.ofMillis(1)));
        try (Lease lease = locks.acquire("k", options)) {
            until(() -> server.says("INFO commandstats", "lock.renew"));
            lease.check();
        }
    }
}
