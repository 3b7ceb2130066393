package redislock;

import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Runs the program's callbacks. Any of them may block without delaying the others, and yet ten thousand that are due
 * at once don't start as many threads: only one thread at a time is being called in.
 */
final class CallbackPool implements Executor {
    /** After how many milliseconds a thread that could not be started is tried again. */
    private static final int RETRY_TIME = 100;

    private final Executor threads;
    private final Queue<Runnable> tasks = new ConcurrentLinkedQueue<>();
    private final AtomicBoolean calling = new AtomicBoolean();

    CallbackPool(Executor threads) {
        this.threads = threads;
    }

    @Override
    public void execute(Runnable task) {
        tasks.add(task);
        callThread();
    }

    private void callThread() {
        if (!tasks.isEmpty() && calling.compareAndSet(false, true)) {
            startWork();
        }
    }

    /** A callback may deliver a lease, which is renewed until its receiver closes it. So none may be dropped. */
    private void startWork() {
        if (!Tasks.tryExecute(threads, this::work)) {
            Tasks.later(RETRY_TIME, this::startWork);
        }
    }

    private void work() {
        calling.set(false);
        for (Runnable task = tasks.poll(); task != null; task = tasks.poll()) {
            // This task may block, so another thread must be on its way for the rest.
            callThread();
            task.run();

            // An interrupt that a callback has left behind is not meant for the next one.
            Thread.interrupted();
        }
    }
}
