package redislock;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;

/** Limits how many tasks are under way at once. The others start in the order in which they came. */
final class Throttle {
    private final Queue<Runnable> waiting = new ArrayDeque<>();
    private int free;

    Throttle(int limit) {
        this.free = limit;
    }

    <T> CompletableFuture<T> run(Supplier<CompletableFuture<T>> task) {
        var outcome = new CompletableFuture<T>();
        Runnable start = () -> Tasks.forward(Tasks.attempt(task).whenComplete((value, error) -> startNext()), outcome);

        synchronized (this) {
            if (free == 0) {
                waiting.add(start);
                return outcome;
            }
            free--;
        }

        start.run();
        return outcome;
    }

    private synchronized void startNext() {
        if (waiting.isEmpty()) {
            free++;
        } else {
            // On this thread, thousands of tasks that fail at once would overflow the stack.
            Tasks.RETRIES.execute(waiting.remove());
        }
    }
}
