package redislock.spring;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import org.springframework.dao.CannotAcquireLockException;
import org.springframework.integration.support.locks.DistributedLock;
import org.springframework.integration.support.locks.ExpirableLockRegistry;
import org.springframework.integration.support.locks.RenewableLockRegistry;
import org.springframework.scheduling.TaskScheduler;
import redislock.LockException;
import redislock.LockLostException;
import redislock.LockOptions;
import redislock.Locks;
import redislock.ServerLock;

/** Replaces Spring Integration's RedisLockRegistry, with the same keys, leases and exceptions. */
public final class ServerLockRegistry
        implements ExpirableLockRegistry<DistributedLock>, RenewableLockRegistry<DistributedLock> {
    private final Locks locks;
    private final String prefix;
    private final Duration expireAfter;
    private volatile LockOptions options;

    /** Leases last for 60 s. */
    public ServerLockRegistry(Locks locks, String registryKey) {
        this(locks, registryKey, 60_000);
    }

    /** Leases last for this many milliseconds. */
    public ServerLockRegistry(Locks locks, String registryKey, long expireAfter) {
        this(locks, registryKey, Duration.ofMillis(expireAfter));
    }

    /** Leases last for this time. */
    public ServerLockRegistry(Locks locks, String registryKey, Duration expireAfter) {
        this.locks = Objects.requireNonNull(locks, "locks");
        this.prefix = Objects.requireNonNull(registryKey, "registryKey") + ":";
        this.expireAfter = expireAfter;
        this.options = locks.options().ttl(expireAfter).shared(false).renew(false).maxHold(LockOptions.FOREVER);
    }

    /** Switches renewals on. They run on the threads of {@link Locks}, so a busy scheduler can't delay them. */
    @Override
    public void setRenewalTaskScheduler(TaskScheduler scheduler) {
        options = options.renew(true);
    }

    @Override
    public DistributedLock obtain(Object lockKey) {
        return new RegistryLock(this, key(lockKey));
    }

    @Override
    public void renewLock(Object lockKey) {
        renewLock(lockKey, expireAfter);
    }

    @Override
    public void renewLock(Object lockKey, Duration ttl) {
        try {
            locks.getLock(key(lockKey)).lease().renew(ttl);
        } catch (IllegalMonitorStateException notHeld) {
            throw new IllegalStateException(notHeld.getMessage(), notHeld);
        }
    }

    /** Does nothing: the registry keeps no unused locks. */
    @Override
    public void expireUnusedOlderThan(long age) {}

    private String key(Object lockKey) {
        if (lockKey instanceof String name) return prefix + name;
        throw new IllegalArgumentException("lockKey must be a String, but is " + lockKey);
    }

    private interface Attempt<E extends Exception> {
        boolean on(ServerLock lock) throws E;
    }

    private record RegistryLock(ServerLockRegistry registry, String key) implements DistributedLock {
        @Override
        public void lock() {
            lock(registry.expireAfter);
        }

        @Override
        public void lock(Duration ttl) {
            take(ttl, lock -> {
                lock.lock();
                return true;
            });
        }

        @Override
        public void lockInterruptibly() throws InterruptedException {
            take(registry.expireAfter, lock -> {
                lock.lockInterruptibly();
                return true;
            });
        }

        @Override
        public boolean tryLock() {
            return take(registry.expireAfter, ServerLock::tryLock);
        }

        @Override
        public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
            return take(registry.expireAfter, lock -> lock.tryLock(time, unit));
        }

        @Override
        public boolean tryLock(Duration waitTime, Duration ttl) throws InterruptedException {
            return take(ttl, lock -> lock.tryLock(MILLISECONDS.convert(waitTime), MILLISECONDS));
        }

        private <E extends Exception> boolean take(Duration ttl, Attempt<E> attempt) throws E {
            try {
                return attempt.on(registry.locks.getLock(key, registry.options.ttl(ttl)));
            } catch (LockException error) {
                throw new CannotAcquireLockException(key + ": " + error.getMessage(), error);
            }
        }

        @Override
        public void unlock() {
            try {
                registry.locks.getLock(key).unlock();
            } catch (LockLostException lost) {
                throw new ConcurrentModificationException(lost.getMessage(), lost);
            } catch (IllegalMonitorStateException notHeld) {
                throw new IllegalStateException(notHeld.getMessage(), notHeld);
            }
        }

        @Override
        public Condition newCondition() {
            return registry.locks.getLock(key).newCondition();
        }
    }
}
