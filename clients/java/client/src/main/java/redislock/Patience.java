package redislock;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.function.Supplier;

/**
 * How long one call waits for a server that fails. Each call of the program has one, made from {@link
 * LockOptions#retryFor} or else from the settings of the program's client. Work in the background has none.
 */
final class Patience {
    /** A healthy server may need this many milliseconds, so a shorter limit only prevents retries. */
    private static final int SHORTEST_SILENCE = 100;

    /** How often a call that is overdue looks at its connection, in milliseconds. */
    private static final int CHECK_TIME = 50;

    private final Link link;
    private final String key;
    private final double limit;
    private final double began = Clock.now();

    // Milliseconds: for transient error replies, for connections that fail, and for a server that is silent.
    private final double forReplies;
    private final double forConnections;
    private final double forSilence;

    private volatile boolean over;

    Patience(Link link, String key, LockOptions options) {
        this(link, key, options, Double.POSITIVE_INFINITY);
    }

    /** For a call with a limit of its own, in milliseconds. No attempt begins after it, whatever retryFor says. */
    Patience(Link link, String key, LockOptions options, double limit) {
        this.link = link;
        this.key = key;
        this.limit = limit;

        Driver driver = link.driver();
        double timeout = Math.min(driver.timeout(), Retries.SHORT_OUTAGE);
        Double chosen = options.retryFor;
        if (chosen == null) {
            forReplies = Retries.SHORT_OUTAGE;
            forConnections = driver.waitsForConnection() ? timeout : 0;
        } else {
            forReplies = chosen;
            forConnections = chosen;
        }

        // Without retries, the one attempt gets as long as the client's own commands.
        forSilence = Math.max(SHORTEST_SILENCE, forConnections > 0 ? forConnections : timeout);
    }

    /** The time after which this transient error ends the call. */
    double lastAttempt(LockException error) {
        return began + Math.min(limit, error.isUnreachable() ? forConnections : forReplies);
    }

    /** Whether the caller has stopped waiting for {@link #repeat}. What is unsent must then stay unsent. */
    boolean isOver() {
        return over;
    }

    /** Blocks for the work, and repeats it after each transient error that {@code isSafe} allows. */
    <T> T repeat(Predicate<LockException> isSafe, Supplier<CompletableFuture<T>> work) {
        CompletableFuture<T> outcome = Retries.repeat(this::lastAttempt, isSafe, work);
        watch(outcome, 0, outcome::completeExceptionally);
        try {
            return Tasks.join(outcome);
        } finally {
            over = true;
        }
    }

    /**
     * Returns the caller's wait for work that goes on without the caller, such as a release.
     *
     * @param work starts the work, which passes the error of each attempt to the given consumer
     */
    <T> CompletableFuture<T> follow(Function<Consumer<LockException>, CompletableFuture<T>> work) {
        var wait = new CompletableFuture<T>();
        Consumer<LockException> onError = error -> {
            if (!wait.isDone()) {
                Future<?> timer =
                        Tasks.later(lastAttempt(error) - Clock.now(), () -> wait.completeExceptionally(error));
                wait.whenComplete((value, thrown) -> timer.cancel(false));
            }
        };

        Tasks.forward(work.apply(onError), wait);
        if (forSilence < Retries.SHORT_OUTAGE) {
            watch(wait, 0, wait::completeExceptionally);
        }
        return Tasks.within(Math.max(forSilence, Retries.SHORT_OUTAGE), wait);
    }

    /**
     * Gives up when the time is over and the server is silent. A server that is answering a backlog is not silent.
     *
     * @param wait for how many milliseconds the call may wait for a lock
     */
    void watch(CompletableFuture<?> call, double wait, Consumer<LockException> giveUp) {
        double due = began + Math.max(wait, forSilence);
        if (Double.isFinite(due)) {
            Future<?> timer = Tasks.later(due - Clock.now(), () -> check(call, giveUp));
            call.whenComplete((value, error) -> timer.cancel(false));
        }
    }

    private void check(CompletableFuture<?> call, Consumer<LockException> giveUp) {
        if (call.isDone()) {
            return;
        }

        // The attempt that hangs need not be the first, so half of the time is enough.
        if (link.isSilent(key, began, forSilence / 2)) {
            giveUp.accept(LockException.silence(forSilence));
        } else {
            Tasks.later(Math.max(CHECK_TIME, forSilence / 10), () -> check(call, giveUp));
        }
    }
}
