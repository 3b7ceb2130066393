package redislock;

import java.util.HashMap;
import java.util.Map;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.function.ToDoubleFunction;

/** Repeats work after transient errors. */
final class Retries {
    /** The default of {@link LockOptions#retryFor}, in milliseconds. */
    static final int SHORT_OUTAGE = 5000;

    private static final int LONGEST_PAUSE = 1000;

    private final Map<String, SortedMap<Long, Runnable>> paused = new HashMap<>();

    /**
     * Runs the work, and repeats it after each transient error that {@code isSafe} allows.
     *
     * @param lastAttempt gives the time after which an error is final
     * @return the outcome; completing it ends the retries
     */
    static <T> CompletableFuture<T> repeat(
            ToDoubleFunction<LockException> lastAttempt,
            Predicate<LockException> isSafe,
            Supplier<CompletableFuture<T>> work) {
        ToDoubleFunction<LockException> timeLeft =
                error -> error.isTransient() && isSafe.test(error) ? lastAttempt.applyAsDouble(error) - Clock.now() : 0;

        var outcome = new CompletableFuture<T>();
        attempt(work, timeLeft, 0, outcome);
        return outcome;
    }

    private static <T> void attempt(
            Supplier<CompletableFuture<T>> work,
            ToDoubleFunction<LockException> timeLeft,
            int failures,
            CompletableFuture<T> outcome) {
        if (outcome.isDone()) {
            return;
        }

        Tasks.attempt(work).whenComplete((value, thrown) -> {
            if (thrown == null) {
                outcome.complete(value);
                return;
            }

            double left = timeLeft.applyAsDouble(LockException.of(thrown));
            if (left > 0) {
                after(Math.min(left, pause(failures)), () -> attempt(work, timeLeft, failures + 1, outcome));
            } else {
                outcome.completeExceptionally(thrown);
            }
        });
    }

    /** The pause before the next attempt grows, and differs between clients. */
    private static double pause(int failures) {
        return ThreadLocalRandom.current().nextDouble(Math.min(LONGEST_PAUSE, 50 * Math.pow(2, failures)));
    }

    private static void after(double pause, Runnable retry) {
        Tasks.later(pause, () -> Tasks.RETRIES.execute(retry));
    }

    /**
     * Runs the next attempt of a request after a pause. The requests for one key share a pause, and go on in their
     * original order. So the waiters of this process keep their order through a restart or a failover.
     *
     * @param rank lower ranks go first; no two requests have the same
     * @param failures how often this request has failed before
     * @param timeLeft after so many milliseconds the request goes on alone, so that the pause lengthens no limit
     */
    synchronized void add(String key, long rank, int failures, double timeLeft, Runnable retry) {
        if (!paused.containsKey(key)) {
            paused.put(key, new TreeMap<>());
            after(pause(failures), () -> take(key).values().forEach(Runnable::run));
        }
        paused.get(key).put(rank, retry);

        if (timeLeft < LONGEST_PAUSE) {
            after(timeLeft, () -> {
                if (leave(key, rank)) {
                    retry.run();
                }
            });
        }
    }

    private synchronized boolean leave(String key, long rank) {
        return paused.containsKey(key) && paused.get(key).remove(rank) != null;
    }

    private synchronized SortedMap<Long, Runnable> take(String key) {
        return paused.remove(key);
    }
}
