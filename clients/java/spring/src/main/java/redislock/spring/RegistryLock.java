package redislock.spring;

import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import org.springframework.dao.CannotAcquireLockException;
import redislock.LockOptions;

/** A lock of a registry. It has no state of its own: all objects of one registry for a key are the same lock. */
class RegistryLock implements Lock {
    private final ThreadLocks locks;
    private final String key;

    RegistryLock(ThreadLocks locks, Object lockKey) {
        this.locks = locks;
        this.key = locks.key(lockKey);
    }

    @Override
    public void lock() {
        lock(locks.expireAfter);
    }

    public void lock(Duration ttl) {
        requireGrant(locks.take(key, LockOptions.FOREVER, ttl));
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        requireGrant(locks.takeInterruptibly(key, LockOptions.FOREVER, locks.expireAfter));
    }

    /** An operator can end even a wait that has no limit. */
    private void requireGrant(boolean granted) {
        if (!granted) {
            throw new CannotAcquireLockException(key + ": the server has ended the wait");
        }
    }

    @Override
    public boolean tryLock() {
        return locks.take(key, Duration.ZERO, locks.expireAfter);
    }

    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        return tryLock(Duration.ofNanos(unit.toNanos(time)), locks.expireAfter);
    }

    public boolean tryLock(Duration waitTime, Duration ttl) throws InterruptedException {
        return locks.takeInterruptibly(key, waitTime, ttl);
    }

    @Override
    public void unlock() {
        locks.unlock(key);
    }

    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("the locks of a registry have no conditions");
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof RegistryLock lock && locks == lock.locks && key.equals(lock.key);
    }

    @Override
    public int hashCode() {
        return Objects.hash(locks, key);
    }

    @Override
    public String toString() {
        return "RegistryLock[" + key + "]";
    }
}
