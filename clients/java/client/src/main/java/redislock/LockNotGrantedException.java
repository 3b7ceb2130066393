package redislock;

import org.jspecify.annotations.Nullable;

/** The lock was not granted in time. Somebody else holds it, or the server grants nothing now: see the cause. */
public final class LockNotGrantedException extends LockException {
    private static final long serialVersionUID = 1;

    LockNotGrantedException(String key, double wait, @Nullable Throwable cause) {
        super("", key + " was not granted within " + (long) wait + " ms", cause);
    }
}
