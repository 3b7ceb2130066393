package shop;

import com.baomidou.lock.executor.LockExecutor;
import java.time.Duration;
import org.springframework.stereotype.Component;
import redislock.Lease;
import redislock.LockLostException;
import redislock.LockNotGrantedException;
import redislock.LockOptions;
import redislock.Locks;

/** Lets lock4j's annotation {@code @Lock4j} take its locks from redislock. Copy this class into your application. */
@Component
public class LeaseExecutor implements LockExecutor<Lease> {
    private final Locks locks;

    LeaseExecutor(Locks locks) {
        this.locks = locks;
    }

    /** A lock without {@code expire} is renewed for as long as its method runs. */
    @Override
    public boolean renewal() {
        return true;
    }

    @Override
    public Lease acquire(String key, String value, long expire, long acquireTimeout) {
        LockOptions options = locks.options().waitFor(Duration.ofMillis(acquireTimeout));
        if (expire > 0) {
            options = options.ttl(Duration.ofMillis(expire)).renew(false);
        }

        try {
            return locks.acquireUninterruptibly(key, options);
        } catch (LockNotGrantedException refusal) {
            return null;
        }
    }

    @Override
    public boolean releaseLock(String key, String value, Lease lease) {
        try {
            lease.close();
            return true;
        } catch (LockLostException lost) {
            return false;
        }
    }
}
