package redislock;

import java.time.Instant;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import org.jspecify.annotations.Nullable;

/** How long a holder may rely on its lease, and why it no longer may. It never asks the server. */
final class LeaseDeadline {
    private static final String EXPIRED = "its lease ended without a renewal";

    private record Loss(Instant when, String why, @Nullable Throwable cause) {}

    /** Why the last renewal failed. */
    volatile @Nullable Throwable trouble;

    private final String key;

    /** The end of the longest hold. */
    private final double last;

    private final CompletableFuture<Loss> loss = new CompletableFuture<>();
    private double deadline;
    private @Nullable Future<?> alarm;
    private boolean over;

    /** When the last renewal began that may shorten the lease. */
    private double lastShortening = Double.NEGATIVE_INFINITY;

    LeaseDeadline(String key, double deadline, double last) {
        this.key = key;
        this.last = last;
        this.deadline = Math.min(deadline, last);
    }

    /** Sets a timer, so that the end of the lease is reported even if nobody calls {@link #left}. */
    synchronized void watch() {
        if (alarm == null && !over) {
            alarm = Tasks.later(deadline - Clock.now() + 0.01, this::left);
        }
    }

    private void cancelAlarm() {
        if (alarm != null) {
            alarm.cancel(false);
            alarm = null;
        }
    }

    synchronized boolean endsBefore(double time) {
        return deadline < time;
    }

    /** Asks the clock, since the alarm is late when the process was stopped. Zero when the lease is over. */
    synchronized double left() {
        double left = deadline - Clock.now();
        if (left <= 0) {
            lose(deadline == last ? "maxHold was reached" : EXPIRED, -left);
        }
        return over ? 0 : left;
    }

    synchronized void moveTo(double time) {
        if (left() > 0) {
            deadline = Math.min(time, last);
            cancelAlarm();
            watch();
        }
    }

    /** Does nothing if a renewal that may shorten the lease has begun after {@code since}: it may have run last. */
    synchronized void extendTo(double time, double since) {
        if (time > deadline && lastShortening < since) {
            moveTo(time);
        }
    }

    /** Call it before each renewal without GT. */
    synchronized void shortenTo(double time) {
        lastShortening = Clock.now();
        if (time < deadline) {
            moveTo(time);
        }
    }

    synchronized void lose(String why) {
        if (left() > 0) {
            lose(why, 0);
        }
    }

    private void lose(String why, double ago) {
        if (over) {
            return;
        }

        over = true;
        cancelAlarm();
        loss.complete(new Loss(Instant.now().minusMillis((long) ago), why, trouble));
    }

    /** From now on the lease can't get lost. */
    synchronized void end() {
        left();
        over = true;
        cancelAlarm();
    }

    /** The action must not block. */
    void onLost(Runnable action) {
        loss.thenRun(action);
    }

    /** Whether the lease has reached its deadline, and no renewal had failed. */
    boolean hasSimplyExpired() {
        Loss lost = loss.getNow(null);
        return lost != null && lost.why.equals(EXPIRED) && lost.cause == null;
    }

    /** Each call makes a new exception, because try-with-resources can't suppress an exception by itself. */
    @Nullable
    LockLostException loss() {
        left();
        Loss lost = loss.getNow(null);
        return lost == null ? null : new LockLostException(key, lost.when, lost.why, lost.cause);
    }

    void throwIfLost() {
        LockLostException lost = loss();
        if (lost != null) {
            throw lost;
        }
    }
}
