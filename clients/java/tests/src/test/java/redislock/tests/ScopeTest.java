package redislock.tests;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.until;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;
import redislock.Lease;

class ScopeTest extends Fixture {
    ScopeTest() {
        super(Library.LETTUCE);
    }

    @Test
    void aCancellationAtAnyMomentLeavesNoLock() throws Exception {
        for (int i = 0; i < 1000; i++) {
            var call = locks.withLockAsync("k" + i, lease -> completedFuture(lease.fence()));
            LockSupport.parkNanos(i * 1000L);
            call.cancel(false);
        }

        assertTrue(locks.withLockAsync("k", lease -> completedFuture(server.has("k")))
                .get());
        until(() -> server.call("DBSIZE").equals(0L));
    }

    @Test
    void workThatHasBegunKeepsItsLockAndAWaiterLeaves() throws Exception {
        var begun = new CompletableFuture<Lease>();
        var work = new CompletableFuture<Void>();
        var holder = locks.withLockAsync("k", lease -> {
            begun.complete(lease);
            return work;
        });
        Lease lease = begun.get();
        var waiter = locks.withLockAsync("k", CompletableFuture::completedFuture);
        server.awaitWaiters("k", 1);

        holder.cancel(true);
        waiter.cancel(true);
        server.awaitWaiters("k", 0);
        lease.renew();

        work.complete(null);
        until(() -> !server.has("k"));
    }

    @Test
    void errorsAndLossesReachTheCallerAfterTheRelease() {
        var failed = locks.withLockAsync("k", lease -> {
            throw new StackOverflowError("of the work");
        });
        assertSays(ExecutionException.class, "of the work", failed::get);
        assertFalse(server.has("k"));

        var lost = locks.withLockAsync("k", lease -> completedFuture(server.call("LOCK.BREAK k")));
        assertSays(ExecutionException.class, "was lost", lost::get);
    }
}
