package redislock;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import org.jspecify.annotations.Nullable;

/**
 * A value that arrives later, such as a connection. Those who wait for it continue in the order in which they came. A
 * CompletableFuture runs its callbacks in reverse, which would reverse the queue of a lock.
 */
final class Gate<T> {
    private final AtomicBoolean decided = new AtomicBoolean();
    private final Queue<CompletableFuture<T>> waiting = new ArrayDeque<>();

    /** Set when nobody waits any more, so that a newcomer can't overtake. */
    private volatile @Nullable CompletableFuture<T> outcome;

    CompletableFuture<T> pass() {
        CompletableFuture<T> known = outcome;
        return known != null ? known : enqueue();
    }

    private synchronized CompletableFuture<T> enqueue() {
        if (outcome != null) {
            return outcome;
        }

        var turn = new CompletableFuture<T>();
        waiting.add(turn);
        return turn;
    }

    /** Only the first call of this method or of {@link #fail} counts. */
    void open(T value) {
        decide(CompletableFuture.completedFuture(value));
    }

    void fail(Throwable error) {
        decide(CompletableFuture.failedFuture(error));
    }

    private void decide(CompletableFuture<T> decision) {
        if (decided.getAndSet(true)) {
            return;
        }

        for (CompletableFuture<T> turn = next(decision); turn != null; turn = next(decision)) {
            Tasks.forward(decision, turn);
        }
    }

    private synchronized @Nullable CompletableFuture<T> next(CompletableFuture<T> decision) {
        if (waiting.isEmpty()) {
            outcome = decision;
        }
        return waiting.poll();
    }
}
