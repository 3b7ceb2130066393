package redislock;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.TimeUnit;

/**
 * Blocks a thread of the program until a future is done. Every blocking call of this library waits here.
 *
 * <p>The future's own {@code get} and {@code join} are not safe for that. In a ForkJoinPool, they run the program's
 * other tasks on the waiting thread. Such a task would re-enter the thread's locks, or wait for a lock that is granted
 * to the call that it has suspended. They also throw an exception if the pool has reached its limit of threads.
 */
final class Blocker implements ForkJoinPool.ManagedBlocker {
    private final CountDownLatch done = new CountDownLatch(1);
    private final long began = System.nanoTime();

    /** In milliseconds; may be infinite. */
    private final double timeout;

    private final boolean interruptible;
    private boolean interrupted;

    private Blocker(double timeout, boolean interruptible) {
        this.timeout = timeout;
        this.interruptible = interruptible;
    }

    /** Returns when the work is done, or after this many milliseconds. It keeps an interrupt for the caller. */
    static void await(double timeout, CompletableFuture<?> work) {
        new Blocker(timeout, false).waitFor(work);
    }

    /** Returns when the work is done. Work that is done wins over an interrupt, which then stays set. */
    static void awaitInterruptibly(CompletableFuture<?> work) throws InterruptedException {
        new Blocker(Double.POSITIVE_INFINITY, true).waitFor(work);

        if (!work.isDone()) {
            Thread.interrupted();
            throw new InterruptedException();
        }
    }

    /** The callback stays on the work until that is done, so don't wait again and again for one long-lived future. */
    private void waitFor(CompletableFuture<?> work) {
        work.whenComplete((value, error) -> done.countDown());

        try {
            // This lets a ForkJoinPool start a spare thread, because the lock's holder may need the pool to finish.
            ForkJoinPool.managedBlock(this);
        } catch (RejectedExecutionException | InterruptedException noSpareThread) {
            // Both come from the pool: it is at its limit, or it is stopping after shutdownNow().
            block();
        }

        if (interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    @Override
    public boolean isReleasable() {
        return done.getCount() == 0 || (interruptible && interrupted) || nanosLeft() <= 0;
    }

    @Override
    public boolean block() {
        while (!isReleasable()) {
            try {
                if (Double.isInfinite(timeout)) {
                    done.await();
                } else {
                    done.await((long) nanosLeft(), TimeUnit.NANOSECONDS);
                }
            } catch (InterruptedException interrupt) {
                interrupted = true;
            }
        }
        return true;
    }

    private double nanosLeft() {
        return timeout * 1e6 - (System.nanoTime() - began);
    }
}
