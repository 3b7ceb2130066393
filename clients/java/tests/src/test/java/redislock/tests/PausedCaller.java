package redislock.tests;

import static java.util.concurrent.TimeUnit.MINUTES;
import static redislock.tests.Support.until;

import java.lang.management.ManagementFactory;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import jdk.management.VirtualThreadSchedulerMXBean;

/** A thread that stands still in a blocking call, while the background threads of the library go on. */
interface PausedCaller extends AutoCloseable {
    /** Starts a call that must block, and returns when its thread can't wake any more. */
    <T> Future<T> pauseIn(Callable<T> call) throws Exception;

    void resume();

    @Override
    void close();

    /** A virtual thread that finds all carriers busy. */
    final class Virtual implements PausedCaller {
        private final VirtualThreadSchedulerMXBean scheduler =
                ManagementFactory.getPlatformMXBean(VirtualThreadSchedulerMXBean.class);
        private final int usualCarriers = scheduler.getParallelism();
        private volatile boolean paused = true;

        Virtual() {
            // A single busy carrier leaves the other processors to the library's threads and the server.
            scheduler.setParallelism(1);
        }

        @Override
        public <T> Future<T> pauseIn(Callable<T> call) throws Exception {
            Support.Running<T> caller = Support.start(call);
            until(() -> caller.thread().getState() == Thread.State.WAITING);

            var busy = new CountDownLatch(1);
            Support.start(() -> compute(busy));

            busy.await();
            return caller.result();
        }

        private Void compute(CountDownLatch busy) {
            busy.countDown();
            while (paused) {
                Thread.onSpinWait();
            }
            return null;
        }

        @Override
        public void resume() {
            paused = false;
        }

        @Override
        public void close() {
            resume();
            scheduler.setParallelism(usualCarriers);
        }
    }

    /** The only thread of a ForkJoinPool. When it is about to block, the pool calls a handler, which holds it up. */
    final class Pooled implements PausedCaller {
        private final Semaphore paused = new Semaphore(0);
        private final Semaphore resumed = new Semaphore(0);
        private volatile boolean pausesAtWaits;

        private final ForkJoinPool pool = new ForkJoinPool(
                1, ForkJoinPool.defaultForkJoinWorkerThreadFactory, null, false, 1, 1, 1, this::saturate, 5, MINUTES);

        private boolean saturate(ForkJoinPool full) {
            if (pausesAtWaits) {
                paused.release();
                resumed.acquireUninterruptibly();
            }
            return true;
        }

        /** Starts a call on the same thread, without a pause. */
        <T> Future<T> start(Callable<T> call) {
            var task = new FutureTask<>(call);
            pool.execute(task);
            return task;
        }

        @Override
        public <T> Future<T> pauseIn(Callable<T> call) throws Exception {
            pausesAtWaits = true;
            Future<T> result = start(call);

            until(paused::tryAcquire);
            return result;
        }

        /** Lets the call go on, and returns when it has paused in its next wait. */
        void resumeUntilNextWait() throws Exception {
            resumed.release();
            until(paused::tryAcquire);
        }

        @Override
        public void resume() {
            pausesAtWaits = false;
            resumed.release();
        }

        @Override
        public void close() {
            resume();
            pool.shutdownNow();
        }
    }
}
