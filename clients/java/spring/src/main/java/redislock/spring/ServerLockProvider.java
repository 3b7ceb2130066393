package redislock.spring;

import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletionException;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import redislock.Lease;
import redislock.LockLostException;
import redislock.LockNotGrantedException;
import redislock.LockOptions;
import redislock.Locks;

/** Replaces ShedLock's RedisLockProvider, with the same keys. A job that ends late never frees the next job's lock. */
public final class ServerLockProvider implements ExtensibleLockProvider {
    /** A shorter lease could end before the reply to its renewal arrives. */
    private static final long SHORTEST_TTL = 20;

    private final Locks locks;
    private final String prefix;
    private final LockOptions once;

    /**
     * Makes a provider whose keys are job-lock:default:name.
     *
     * @param locks the connection to the server
     */
    public ServerLockProvider(Locks locks) {
        this(locks, "default");
    }

    /**
     * Makes a provider whose keys are job-lock:environment:name.
     *
     * @param locks the connection to the server
     * @param environment the second part of each key
     */
    public ServerLockProvider(Locks locks, String environment) {
        this(locks, environment, "job-lock");
    }

    /**
     * Makes a provider whose keys are keyPrefix:environment:name.
     *
     * @param locks the connection to the server
     * @param environment the second part of each key
     * @param keyPrefix the first part of each key
     */
    public ServerLockProvider(Locks locks, String environment, String keyPrefix) {
        this.locks = Objects.requireNonNull(locks, "locks");
        this.prefix = Objects.requireNonNull(keyPrefix, "keyPrefix") + ":"
                + Objects.requireNonNull(environment, "environment") + ":";
        this.once = locks.options()
                .waitFor(Duration.ZERO)
                .shared(false)
                .session(false)
                .renew(false)
                .maxHold(LockOptions.FOREVER);
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration job) {
        var request = locks.acquireAsync(prefix + job.getName(), once.ttl(ttlUntil(job.getLockAtMostUntil())));
        try {
            return Optional.of(new JobLock(request.join(), job));
        } catch (CompletionException failed) {
            Throwable error = failed.getCause();
            if (error instanceof LockNotGrantedException) {
                return Optional.empty();
            }
            throw new net.javacrumbs.shedlock.support.LockException(error.getMessage(), error);
        }
    }

    private static Duration ttlUntil(Instant end) {
        return Duration.ofMillis(Math.max(SHORTEST_TTL, ChronoUnit.MILLIS.between(ClockProvider.now(), end)));
    }

    private static final class JobLock extends AbstractSimpleLock {
        private final Lease lease;

        JobLock(Lease lease, LockConfiguration job) {
            super(job);
            this.lease = lease;
        }

        @Override
        protected void doUnlock() {
            Instant earliest = lockConfiguration.getLockAtLeastUntil();
            try {
                if (earliest.isAfter(ClockProvider.now())) {
                    lease.renew(ttlUntil(earliest));
                    // Nobody takes it over, so it expires.
                    lease.handOver();
                } else {
                    lease.close();
                }
            } catch (LockLostException lost) {
                // ShedLock unlocks in a finally block, where an exception would replace the job's result.
                // The lease has logged its loss.
            }
        }

        @Override
        protected Optional<SimpleLock> doExtend(LockConfiguration longer) {
            try {
                lease.renew(ttlUntil(longer.getLockAtMostUntil()));
                return Optional.of(new JobLock(lease, longer));
            } catch (LockLostException lost) {
                return Optional.empty();
            }
        }
    }
}
