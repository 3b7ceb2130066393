import io.lettuce.core.RedisClient;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import redislock.Lease;
import redislock.Locks;

/**
 * Works until SIGTERM, and then releases its lock. Run it with the argument {@code redis://127.0.0.1:6379}.
 * See "Is my lock released on SIGTERM?" in docs/patterns.md.
 */
public class Sigterm {
    static void doOneStep() throws InterruptedException {
        System.out.println("working");
        Thread.sleep(50);
    }

    static void work(Locks locks) throws InterruptedException {
        var isStopping = new AtomicBoolean();
        var released = new CompletableFuture<Void>();

        // The JVM halts when its shutdown hooks have ended, so the hook must wait for the release. That wait has a
        // limit, because a System.exit in your work would otherwise hang.
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            isStopping.set(true);
            released.completeOnTimeout(null, 25, TimeUnit.SECONDS).join();
        }));

        try (Lease lease = locks.acquire("lock:report")) {
            while (!isStopping.get() && lease.isHeld()) {
                doOneStep();
            }
        } finally {
            released.complete(null);
        }
    }

    public static void main(String[] args) throws InterruptedException {
        try (RedisClient redis = RedisClient.create(args[0]);
                Locks locks = Locks.of(redis)) {
            work(locks);
        }
    }
}
