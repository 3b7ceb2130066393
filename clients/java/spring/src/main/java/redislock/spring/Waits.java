package redislock.spring;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;

/**
 * Short waits that an interrupt does not end. The thread stays interrupted.
 *
 * <p>They avoid a future's {@code join}. In a ForkJoinPool, that runs the program's other tasks on the waiting thread,
 * and those tasks would re-enter the thread's locks.
 */
final class Waits {
    private Waits() {}

    static void sleep(long millis) {
        await(new CompletableFuture<>(), millis);
    }

    /** Returns when the work is done. When the time is over, it completes the work itself. */
    static void await(CompletableFuture<Void> work, long millis) {
        var done = new Semaphore(0);
        work.completeOnTimeout(null, millis, TimeUnit.MILLISECONDS).whenComplete((value, error) -> done.release());
        done.acquireUninterruptibly();
    }
}
