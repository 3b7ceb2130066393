package redislock;

import java.util.HashMap;
import java.util.Map;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.function.Predicate;
import java.util.function.Supplier;

/** Repeats work after transient errors. */
final class Retries {
    /** For how many milliseconds a call that does not wait for a lock is repeated. */
    static final int SHORT_OUTAGE = 5000;

    private final Map<String, SortedMap<Long, Runnable>> paused = new HashMap<>();

    /** Runs the work, and repeats it after transient errors for {@link #SHORT_OUTAGE}. */
    static <T> CompletableFuture<T> briefly(Supplier<CompletableFuture<T>> work) {
        return repeat(SHORT_OUTAGE, error -> true, work);
    }

    /** Runs the work, and repeats it for so many milliseconds after each transient error that {@code isSafe} allows. */
    static <T> CompletableFuture<T> repeat(
            double time, Predicate<LockException> isSafe, Supplier<CompletableFuture<T>> work) {
        double end = Clock.now() + time;
        var outcome = new CompletableFuture<T>();
        attempt(work, error -> error.isTransient() && Clock.now() < end && isSafe.test(error), 0, outcome);
        return outcome;
    }

    private static <T> void attempt(
            Supplier<CompletableFuture<T>> work,
            Predicate<LockException> mayRepeat,
            int failures,
            CompletableFuture<T> outcome) {
        Tasks.attempt(work).whenComplete((value, thrown) -> {
            if (thrown == null) {
                outcome.complete(value);
            } else if (mayRepeat.test(LockException.of(thrown))) {
                Tasks.backoff(failures)
                        .thenRunAsync(() -> attempt(work, mayRepeat, failures + 1, outcome), Tasks.RETRIES);
            } else {
                outcome.completeExceptionally(thrown);
            }
        });
    }

    /**
     * Runs the next attempt of a request after a pause. The requests for one key share a pause, and go on in their
     * original order. So the waiters of this process keep their order through a restart or a failover.
     *
     * @param rank lower ranks go first; no two requests have the same
     * @param failures how often this request has failed before
     */
    synchronized void add(String key, long rank, int failures, Runnable retry) {
        if (!paused.containsKey(key)) {
            paused.put(key, new TreeMap<>());
            Tasks.backoff(failures).thenRunAsync(() -> take(key).values().forEach(Runnable::run), Tasks.RETRIES);
        }
        paused.get(key).put(rank, retry);
    }

    private synchronized SortedMap<Long, Runnable> take(String key) {
        return paused.remove(key);
    }
}
