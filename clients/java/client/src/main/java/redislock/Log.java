package redislock;

import java.lang.System.Logger.Level;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/** Tells the program's logger and listener what happens. Each has a thread, so neither can delay a renewal. */
final class Log {
    /** An outage affects all locks at once, so one kind of trouble is logged at most once in this many milliseconds. */
    private static final int QUIET_TIME = 10_000;

    private static final System.Logger LOGGER = System.getLogger("redislock");
    private static final Executor LOGGING = Tasks.lossyQueue();

    private final Executor listening = Tasks.lossyQueue();
    private final Map<String, Double> lastLogged = new ConcurrentHashMap<>();
    private final Set<String> said = ConcurrentHashMap.newKeySet();

    void info(String message) {
        write(Level.INFO, message);
    }

    /** Completes when the line is written. With a logger that blocks, that may be never. */
    CompletableFuture<Void> warn(String message) {
        return write(Level.WARNING, message);
    }

    void warnOnce(String message) {
        if (said.add(message)) {
            warn(message);
        }
    }

    /** Logs an error, unless the same activity has had the same kind of error a moment ago. */
    void trouble(String activity, LockException error, Supplier<String> what) {
        Double now = Clock.now();
        Double logged = lastLogged.merge(
                activity + error.code(), now, (last, fresh) -> fresh > last + QUIET_TIME ? fresh : last);
        if (logged.equals(now)) {
            warn(what.get() + ": " + error.getMessage());
        }
    }

    void tell(@Nullable LockListener listener, Consumer<LockListener> event) {
        if (listener == null) {
            return;
        }

        listening.execute(() -> {
            try {
                event.accept(listener);
            } catch (RuntimeException error) {
                trouble("listener", LockException.of(error), () -> "the LockListener failed");
            }
        });
    }

    private static CompletableFuture<Void> write(Level level, String message) {
        // Keys are the user's text. A line break in one must not forge a log line.
        return CompletableFuture.runAsync(() -> LOGGER.log(level, message.replaceAll("\\p{Cntrl}", "?")), LOGGING);
    }
}
