package redislock;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;

/** The background threads. They never keep the process alive, and they end when they have no work. */
final class Tasks {
    /** For all that may block: connecting, and the program's callbacks. */
    static final Executor WORKERS = Executors.newCachedThreadPool(Tasks::daemon);

    private static final ScheduledThreadPoolExecutor TIMER = new ScheduledThreadPoolExecutor(1, Tasks::daemon);

    static {
        TIMER.setRemoveOnCancelPolicy(true);
        TIMER.setKeepAliveTime(60, SECONDS);
        TIMER.allowCoreThreadTimeOut(true);
    }

    private Tasks() {}

    /** The task must not block: all leases share the thread. */
    static Future<?> later(double ms, Runnable task) {
        return TIMER.schedule(task, (long) (ms * 1e6), TimeUnit.NANOSECONDS);
    }

    /** The pause before the next try grows, and differs between clients. */
    static CompletableFuture<Void> backoff(int tries) {
        var over = new CompletableFuture<Void>();
        double longest = Math.min(1000, 50 * Math.pow(2, tries));
        later(ThreadLocalRandom.current().nextDouble(longest), () -> over.complete(null));
        return over;
    }

    /** The outcome of the work, or an error after this time. The work goes on. */
    static <T> CompletableFuture<T> within(double ms, CompletableFuture<T> work) {
        var outcome = work.copy();
        var timer = later(ms, () -> outcome.completeExceptionally(
                LockException.noAnswer("the server did not answer within " + (long) ms + " ms", null)));
        work.whenComplete((value, error) -> timer.cancel(false));
        return outcome;
    }

    /** Waits also in a thread that is interrupted. Throws the error itself, with the caller's stack. */
    static <T> T join(CompletableFuture<T> work) {
        try {
            return work.join();
        } catch (CompletionException failed) {
            throw failed.getCause().fillInStackTrace() instanceof RuntimeException error ? error : failed;
        }
    }

    private static Thread daemon(Runnable task) {
        var thread = new Thread(null, task, "redislock", 0, false);
        thread.setDaemon(true);
        return thread;
    }
}
