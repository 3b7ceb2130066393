package redislock.tests;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.locks.Lock;
import java.util.stream.Stream;
import org.junit.jupiter.api.function.Executable;
import redislock.LockOptions;

final class Support {
    /** A lock with this ttl is free only if somebody has released it. */
    static final LockOptions LONG = LockOptions.defaults().ttl(Duration.ofHours(1)).waitFor(Duration.ofMinutes(1));

    record Running<T>(Thread thread, Future<T> result) {}

    private Support() {}

    static void until(Callable<Boolean> condition) throws Exception {
        // Most conditions open a connection, so a long wait asks less often.
        long start = System.nanoTime();
        for (int pause = 10; !condition.call(); pause = Math.min(pause + 5, 100)) {
            assertTrue(System.nanoTime() - start < SECONDS.toNanos(60), "the condition did not come true");
            Thread.sleep(pause);
        }
    }

    /** Starts a virtual thread. */
    static <T> Running<T> start(Callable<T> work) {
        var task = new FutureTask<>(work);
        return new Running<>(Thread.startVirtualThread(task), task);
    }

    static <T> T elsewhere(Callable<T> work) throws Exception {
        return start(work).result.get();
    }

    static boolean isFreeForOthers(Lock lock) throws Exception {
        return elsewhere(() -> {
            boolean granted = lock.tryLock();
            if (granted) lock.unlock();
            return granted;
        });
    }

    /** The error or one of its causes must contain the words. */
    static <T extends Throwable> T assertSays(Class<T> type, String words, Executable call) {
        T error = assertThrows(type, call);
        String said = Stream.<Throwable>iterate(error, Objects::nonNull, Throwable::getCause).toList().toString();
        assertTrue(said.contains(words), said);
        return error;
    }
}
