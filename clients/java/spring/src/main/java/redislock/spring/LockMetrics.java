package redislock.spring;

import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Timer;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import redislock.LockException;
import redislock.LockListener;

/**
 * Turns the events of locks into the Micrometer timers {@code redislock.wait} and {@code redislock.hold}. Their one tag
 * is {@code outcome}. Keys are no tags, because each order or user would become a time series.
 */
public final class LockMetrics implements MeterBinder {
    /** The timers in one registry. */
    private record Timers(Timer granted, Timer refused, Timer failed, Timer released, Timer expired, Timer lost) {}

    private final List<Timers> bound = new CopyOnWriteArrayList<>();

    /** Makes meters that record nothing until they are {@link #bindTo bound} to a registry. */
    public LockMetrics() {}

    @Override
    public void bindTo(MeterRegistry registry) {
        bound.add(new Timers(
                waitTimer("granted").register(registry),
                waitTimer("refused").register(registry),
                waitTimer("failed").register(registry),
                holdTimer("released").register(registry),
                holdTimer("expired").register(registry),
                holdTimer("lost").register(registry)));
    }

    private static Timer.Builder waitTimer(String outcome) {
        return Timer.builder("redislock.wait")
                .description("The time from the request for a lock to its grant, refusal or error")
                .tag("outcome", outcome);
    }

    private static Timer.Builder holdTimer(String outcome) {
        return Timer.builder("redislock.hold")
                .description("The time from the grant of a lock to its end")
                .tag("outcome", outcome);
    }

    /**
     * Returns the listener that feeds the meters.
     *
     * @return the argument for {@link redislock.LockOptions#listener}
     */
    public LockListener listener() {
        return listenerBefore(new LockListener() {});
    }

    /** Records each event, and then passes it on. */
    LockListener listenerBefore(LockListener next) {
        return new LockListener() {
            @Override
            public void granted(String name, Duration waited) {
                bound.forEach(timers -> timers.granted().record(waited));
                next.granted(name, waited);
            }

            @Override
            public void refused(String name, Duration waited) {
                bound.forEach(timers -> timers.refused().record(waited));
                next.refused(name, waited);
            }

            @Override
            public void failed(String name, Duration waited, LockException error) {
                bound.forEach(timers -> timers.failed().record(waited));
                next.failed(name, waited, error);
            }

            @Override
            public void released(String name, Duration held) {
                bound.forEach(timers -> timers.released().record(held));
                next.released(name, held);
            }

            @Override
            public void expired(String name, Duration held) {
                bound.forEach(timers -> timers.expired().record(held));
                next.expired(name, held);
            }

            @Override
            public void lost(String name, Duration held) {
                bound.forEach(timers -> timers.lost().record(held));
                next.lost(name, held);
            }
        };
    }
}
