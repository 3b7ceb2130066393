package redislock;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/** Limits how many requests are under way at one server. The others start in the order in which they came. */
final class Throttle {
    private final Queue<CompletableFuture<Void>> waiting = new ArrayDeque<>();
    private int free;

    Throttle(int limit) {
        this.free = limit;
    }

    <T> CompletableFuture<T> run(Supplier<CompletableFuture<T>> request) {
        var start = new CompletableFuture<Void>();
        CompletableFuture<T> outcome =
                start.thenCompose(started -> Tasks.attempt(request).whenComplete((value, thrown) -> ended(thrown)));

        synchronized (this) {
            if (free == 0) {
                waiting.add(start);
                return outcome;
            }
            free--;
        }

        start.complete(null);
        return outcome;
    }

    /** Another thread goes on, because thousands of requests that fail at once would overflow this one's stack. */
    private synchronized void ended(@Nullable Throwable thrown) {
        if (thrown != null && LockException.of(thrown).isUnanswered()) {
            // Otherwise each batch would wait for the silent server in turn, far beyond the callers' limits.
            waiting.forEach(start -> Tasks.RETRIES.execute(() -> start.completeExceptionally(thrown)));
            waiting.clear();
        }

        CompletableFuture<Void> next = waiting.poll();
        if (next == null) {
            free++;
        } else {
            Tasks.RETRIES.execute(() -> next.complete(null));
        }
    }
}
