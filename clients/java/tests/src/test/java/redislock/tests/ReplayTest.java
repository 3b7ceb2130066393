package redislock.tests;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import reactor.core.publisher.Mono;
import reactor.core.scheduler.Schedulers;
import redislock.Lease;

/** Faults that users of other locks have reported. Each name has the project and the number of the report. */
@ParameterizedClass
@EnumSource(Library.class)
class ReplayTest extends Fixture {
    ReplayTest(Library library) {
        super(library);
    }

    @Test
    void redisson7272_anInterruptAtTheGrantLeavesNoLock() throws Exception {
        for (int round = 0; round < 50; round++) {
            Lease holder = locks.acquire("k");
            var waiter = start(() -> {
                try {
                    lock.lockInterruptibly();
                    lock.unlock();
                } catch (InterruptedException beforeTheGrant) {
                    assertFalse(lock.isHeldByCurrentThread());
                }
                return null;
            });
            server.awaitWaiters("k", 1);
            var released = holder.closeAsync();
            LockSupport.parkNanos(round * 20_000L);
            waiter.thread().interrupt();
            waiter.result().get();
            released.get();
        }
        locks.acquire("k").close();
    }

    @Test
    void redisson5358_anInterruptBetweenGrantAndReplyFreesTheLock() throws Exception {
        var proxy = keep(new Proxy(server));
        var far = connect(proxy.url()).getLock("k");
        assertFalse(far.isLocked());
        proxy.dropsReplies = true;
        var asker = start(() -> assertThrows(InterruptedException.class, far::lockInterruptibly));
        until(() -> server.has("k"));
        asker.thread().interrupt();
        asker.result().get();
        until(() -> !server.has("k"));
    }

    @Test
    void redisson4178_aReleaseWithoutAReplyDoesNotNestTheNextLock() throws Exception {
        var proxy = keep(new Proxy(server));
        var far = connect(proxy.url()).getLock("k");
        far.lock();
        long fence = far.fence();
        proxy.dropsReplies = true;
        var repair = start(() -> {
            until(() -> !server.has("k"));
            proxy.reset();
            return null;
        });
        far.unlock();
        repair.result().get();
        far.lock();
        assertTrue(far.fence() > fence);
        far.unlock();
        assertTrue(lock.tryLock());
    }

    @Test
    void redisson5697_aHolderThatIsCutOffKnowsBeforeTheNextGrant() throws Exception {
        var proxy = keep(new Proxy(server));
        Lease first = connect(proxy.url()).acquire("k", locks.options().ttl(Duration.ofSeconds(1)));
        var told = new CountDownLatch(1);
        first.onLost(told::countDown);
        var bothHeld = locks.acquireAsync("k").thenApply(second -> first.isHeld());
        proxy.dropsReplies = true;
        told.await();
        assertFalse(bothHeld.get());
    }

    @Test
    void redisson6962_twentyThousandLocksAreRenewed() throws Exception {
        var options = locks.options().ttl(Duration.ofSeconds(30));
        var leases = new ArrayList<Lease>();
        while (leases.size() < 20_000) {
            var batch = IntStream.range(0, 50).mapToObj(i -> locks.acquireAsync(leases.size() + ":" + i, options));
            batch.toList().forEach(request -> leases.add(request.join()));
        }
        // Only a renewal moves a deadline beyond this time.
        Instant unrenewed = Instant.now().plusSeconds(30);
        for (Lease lease : leases) until(() -> Instant.now().plus(lease.remaining()).isAfter(unrenewed));
        leases.forEach(Lease::check);
        assertEquals(20_000L, server.call("DBSIZE"));

        // Otherwise they would all be lost during a later test, and fill the log.
        leases.forEach(Lease::handOver);
    }

    @Test
    void redisson6878_reactorReleasesOnAnotherThread() throws Exception {
        var work = Mono.usingWhen(Mono.fromFuture(() -> locks.acquireAsync("k")),
                        lease -> Mono.fromCallable(() -> server.has("k")).subscribeOn(Schedulers.boundedElastic()),
                        lease -> Mono.fromFuture(lease.closeAsync()))
                .doOnDiscard(Lease.class, Lease::closeAsync);
        assertTrue(work.block());
        assertTrue(lock.tryLock());
        var waiter = work.subscribe();
        server.awaitWaiters("k", 1);
        waiter.dispose();
        server.awaitWaiters("k", 0);
    }

    @Test
    void redisson6920_nothingWaitsForTheDisk() throws Exception {
        for (var disk : List.of(server, keep(new Server(Server.MODULE, "appendonly yes", "appendfsync no")))) {
            connect(disk.url()).acquire("k").close();
            assertFalse(disk.says("INFO commandstats", "cmdstat_wait"));
        }
    }

    @Test
    void springIntegration10446_aReleaseMayMeetARenewal() throws Exception {
        var options = locks.options().ttl(Duration.ofSeconds(9));
        var releases = new ArrayList<CompletableFuture<Void>>();
        for (int i = 0; i < 200; i++) {
            var aroundTheRenewal = CompletableFuture.delayedExecutor(2995 + i % 10, MILLISECONDS);
            releases.add(CompletableFuture.runAsync(locks.acquire("k" + i, options)::close, aroundTheRenewal));
        }
        releases.forEach(CompletableFuture::join);
        assertEquals(0L, server.call("DBSIZE"));
    }
}
