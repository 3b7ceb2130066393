package shop;

import com.baomidou.lock.executor.LockExecutor;
import java.util.concurrent.TimeUnit;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.stereotype.Component;
import redislock.Locks;
import redislock.ServerLock;

/**
 * Lets lock4j's annotation {@code @Lock4j} take its locks from redislock. Copy this class into your application.
 * As with Redisson's executor, a lock is reentrant, and only the thread that took it can release it.
 */
@Component
@Order(Ordered.HIGHEST_PRECEDENCE) // lock4j uses the first executor, and its starters bring their own
public class LeaseExecutor implements LockExecutor<ServerLock> {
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
    public ServerLock acquire(String key, String value, long expire, long acquireTimeout) {
        ServerLock lock = locks.getLock(key);
        try {
            return lock.tryLock(acquireTimeout, expire, TimeUnit.MILLISECONDS) ? lock : null;
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
            return null;
        }
    }

    @Override
    public boolean releaseLock(String key, String value, ServerLock lock) {
        try {
            lock.unlock();
            return true;
        } catch (IllegalMonitorStateException notHeld) {
            return false;
        }
    }
}
