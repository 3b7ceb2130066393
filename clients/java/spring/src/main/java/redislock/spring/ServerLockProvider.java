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
    private static final System.Logger LOG = System.getLogger(ServerLockProvider.class.getName());
    private static final LockOptions ONCE =
            LockOptions.defaults().waitFor(Duration.ZERO).renew(false).maxHold(LockOptions.FOREVER);
    /** A shorter lease could end before the reply to its renewal arrives. */
    private static final long SHORTEST_TTL = 20;

    private final Locks locks;
    private final String prefix;

    /** Keys are job-lock:default:name. */
    public ServerLockProvider(Locks locks) {
        this(locks, "default");
    }

    /** Keys are job-lock:environment:name. */
    public ServerLockProvider(Locks locks, String environment) {
        this(locks, environment, "job-lock");
    }

    /** Keys are keyPrefix:environment:name. */
    public ServerLockProvider(Locks locks, String environment, String keyPrefix) {
        this.locks = Objects.requireNonNull(locks, "locks");
        this.prefix = Objects.requireNonNull(keyPrefix, "keyPrefix") + ":"
                + Objects.requireNonNull(environment, "environment") + ":";
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration job) {
        var request = locks.acquireAsync(prefix + job.getName(), ONCE.ttl(ttlUntil(job.getLockAtMostUntil())));
        try {
            return Optional.of(new JobLock(request.join(), job));
        } catch (CompletionException failed) {
            Throwable error = failed.getCause();
            if (error instanceof LockNotGrantedException && error.getCause() == null) return Optional.empty();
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
                    lease.handOver(); // to nobody: it lapses
                } else {
                    lease.close();
                }
            } catch (LockLostException lost) {
                // ShedLock unlocks in a finally block, where an exception would replace the job's result.
                LOG.log(System.Logger.Level.WARNING, lost.getMessage());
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
