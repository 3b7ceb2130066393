package redislock;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Objects;

/** How to ask for a lock. Options are immutable: each method returns new ones. */
public final class LockOptions {
    /** No limit, for {@link #waitFor} and {@link #maxHold}. */
    public static final Duration FOREVER = ChronoUnit.FOREVER.getDuration();

    final long ttl;
    final double wait;
    final double maxHold;
    final boolean renew;
    final boolean session;
    /** The words for a shared lock; none for an exclusive one. */
    final List<String> mode;

    private LockOptions(long ttl, double wait, double maxHold, boolean renew, boolean session, List<String> mode) {
        this.ttl = ttl;
        this.wait = wait;
        this.maxHold = maxHold;
        this.renew = renew;
        this.session = session;
        this.mode = mode;
    }

    /** An exclusive lock with a ttl of 30 s, renewed for up to a day. A request waits for up to 10 s. */
    public static LockOptions defaults() {
        return new LockOptions(30_000, 10_000, 86_400_000, true, false, List.of());
    }

    /** The length of the lease: how long the lock outlives a holder that died. */
    public LockOptions ttl(Duration ttl) {
        // The drift allowance leaves nothing of a lease below 3 ms.
        return new LockOptions((long) millis("ttl", ttl, 3), wait, maxHold, renew, session, mode);
    }

    /** How long to wait for the lock. Zero tries once. */
    public LockOptions waitFor(Duration wait) {
        return new LockOptions(ttl, millis("wait", wait, 0), maxHold, renew, session, mode);
    }

    /** The lock is lost after this time, so that a holder that hangs does not keep it for ever. */
    public LockOptions maxHold(Duration maxHold) {
        return new LockOptions(ttl, wait, millis("maxHold", maxHold, 1), renew, session, mode);
    }

    /** Whether the lease is renewed in the background. */
    public LockOptions renew(boolean renew) {
        return new LockOptions(ttl, wait, maxHold, renew, session, mode);
    }

    /** Whether the lease also ends with its connection. Then nobody waits for the ttl when the process dies. */
    public LockOptions session(boolean session) {
        return new LockOptions(ttl, wait, maxHold, renew, session, mode);
    }

    /** Whether any number of shared holders may hold the lock together. It replaces a limit. */
    public LockOptions shared(boolean shared) {
        return new LockOptions(ttl, wait, maxHold, renew, session, shared ? List.of("SHARED") : List.of());
    }

    /** A semaphore: at most this many holders share the lock. */
    public LockOptions limit(int limit) {
        if (limit < 1) throw new IllegalArgumentException("limit must be at least 1, but is " + limit);
        return new LockOptions(ttl, wait, maxHold, renew, session, List.of("SHARED", "LIMIT", "" + limit));
    }

    private static double millis(String name, Duration time, int least) {
        double ms = Objects.requireNonNull(time, name).getSeconds() * 1e3 + time.getNano() / 1e6;
        if (ms < least) throw new IllegalArgumentException(name + " must be at least " + least + " ms, but is " + time);
        return ms < 1e12 ? ms : Double.POSITIVE_INFINITY; // people write Long.MAX_VALUE for "no limit"
    }
}
