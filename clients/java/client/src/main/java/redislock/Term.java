package redislock;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.time.Instant;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import org.jspecify.annotations.Nullable;

/** How long a holder may rely on its lease, and why it no longer may. It never asks the server. */
final class Term {
    private record Loss(Instant when, String why, @Nullable Throwable cause) {}

    private final String key;
    /** The end of the longest hold. */
    private final double last;
    private final CompletableFuture<Loss> loss = new CompletableFuture<>();
    private double deadline;
    private Future<?> alarm = completedFuture(null);
    private boolean over;
    /** Why the last renewal failed. */
    volatile @Nullable Throwable trouble;

    Term(String key, double deadline, double last) {
        this.key = key;
        this.last = last;
        watch(deadline);
    }

    private synchronized void watch(double time) {
        deadline = Math.min(time, last);
        alarm.cancel(false);
        alarm = Tasks.later(deadline - Clock.now() + 0.01, this::left);
    }

    /** Asks the clock, since the alarm is late when the process was stopped. Zero when the lease is over. */
    synchronized double left() {
        double left = deadline - Clock.now();
        if (left <= 0) lose(deadline == last ? "maxHold was reached" : "its lease ended without a renewal", -left);
        return over ? 0 : left;
    }

    synchronized void moveTo(double time) {
        if (left() > 0) watch(time);
    }

    synchronized void shortenTo(double time) {
        if (time < deadline) moveTo(time);
    }

    synchronized void lose(String why) {
        if (left() > 0) lose(why, 0);
    }

    private void lose(String why, double ago) {
        if (over) return;
        over = true;
        alarm.cancel(false);
        loss.complete(new Loss(Instant.now().minusMillis((long) ago), why, trouble));
    }

    /** From now on the lease can't get lost. */
    synchronized void end() {
        left();
        over = true;
        alarm.cancel(false);
    }

    /** The action must not block. */
    void onLost(Runnable action) {
        loss.thenRun(action);
    }

    void throwIfLost() {
        left();
        Loss lost = loss.getNow(null);
        // Each is a new exception: try-with-resources can't suppress an exception by itself.
        if (lost != null) throw new LockLostException(key, lost.when, lost.why, lost.cause);
    }
}
