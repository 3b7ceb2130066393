package redislock;

import java.time.Duration;

/**
 * Receives the events of locks, for metrics. Set it with {@link LockOptions#listener}.
 *
 * <p>The methods run one after the other on a background thread. A listener that blocks or throws affects no lock; if
 * it falls 10,000 events behind, it misses events. A nested lock of a thread is no event. For several keys, the name is
 * the keys joined by commas.
 */
public interface LockListener {
    /**
     * A lock was granted. Unless the lease is handed over, {@link #released}, {@link #expired} or {@link #lost}
     * follows.
     *
     * @param name the key
     * @param waited the time from the call to the grant
     */
    default void granted(String name, Duration waited) {}

    /**
     * Somebody else held the lock until the wait ended. An outage is not a refusal.
     *
     * @param name the key
     * @param waited the time from the call to the refusal
     */
    default void refused(String name, Duration waited) {}

    /**
     * A request ended with an error. This is not called when the caller cancels the request or is interrupted.
     *
     * @param name the key
     * @param waited the time from the call to the error
     * @param error what the caller got
     */
    default void failed(String name, Duration waited, LockException error) {}

    /**
     * A lock ended before its holder released it, or its release has failed for good.
     *
     * @param name the key
     * @param held the time from the grant until the holder knew of the loss
     */
    default void lost(String name, Duration held) {}

    /**
     * A lease without renewals reached the end of its ttl. By default this counts as {@link #lost}.
     *
     * @param name the key
     * @param held the time from the grant to the end of the lease
     */
    default void expired(String name, Duration held) {
        lost(name, held);
    }

    /**
     * The server has confirmed a holder's release.
     *
     * @param name the key
     * @param held the time from the grant to the release
     */
    default void released(String name, Duration held) {}
}
