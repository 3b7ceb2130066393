package redislock.spring;

import java.time.Duration;
import java.util.concurrent.locks.Lock;
import org.springframework.integration.support.locks.ExpirableLockRegistry;
import org.springframework.integration.support.locks.RenewableLockRegistry;
import org.springframework.scheduling.TaskScheduler;
import redislock.Locks;

/** {@link ServerLockRegistry} for Spring Integration 6, which has no DistributedLock and no type parameters. */
@SuppressWarnings({"rawtypes", "unchecked"})
public class ServerLockRegistry6 implements ExpirableLockRegistry, RenewableLockRegistry {
    private final ThreadLocks locks;

    /**
     * Makes a registry whose leases last for 60 s.
     *
     * @param locks the connection to the server
     * @param registryKey what stands before the colon in each key
     */
    public ServerLockRegistry6(Locks locks, String registryKey) {
        this(locks, registryKey, 60_000);
    }

    /**
     * Makes a registry.
     *
     * @param locks the connection to the server
     * @param registryKey what stands before the colon in each key
     * @param expireAfter how many milliseconds a lease lasts
     */
    public ServerLockRegistry6(Locks locks, String registryKey, long expireAfter) {
        this(locks, registryKey, Duration.ofMillis(expireAfter));
    }

    /**
     * Makes a registry.
     *
     * @param locks the connection to the server
     * @param registryKey what stands before the colon in each key
     * @param expireAfter how long a lease lasts
     */
    public ServerLockRegistry6(Locks locks, String registryKey, Duration expireAfter) {
        this(new ThreadLocks(locks, registryKey, expireAfter));
    }

    ServerLockRegistry6(ThreadLocks locks) {
        this.locks = locks;
    }

    /** Switches renewals on. They run on the threads of {@link Locks}, so a busy scheduler can't delay them. */
    @Override
    public void setRenewalTaskScheduler(TaskScheduler scheduler) {
        locks.switchRenewalsOn();
    }

    @Override
    public Lock obtain(Object lockKey) {
        return new RegistryLock(locks, lockKey);
    }

    @Override
    public void renewLock(Object lockKey) {
        renewLock(lockKey, locks.expireAfter);
    }

    @Override
    public void renewLock(Object lockKey, Duration ttl) {
        locks.renew(locks.key(lockKey), ttl);
    }

    /** Does nothing: the registry keeps no unused locks. */
    @Override
    public void expireUnusedOlderThan(long age) {}
}
