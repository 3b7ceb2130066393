import io.lettuce.core.RedisClient;
import redislock.Lease;
import redislock.LockLostException;
import redislock.LockOptions;
import redislock.Locks;

/**
 * One leader among many processes. Run it with the argument {@code redis://127.0.0.1:6379} in several terminals, and
 * stop the one that leads. See "A leader" in docs/patterns.md.
 */
public class Leader {
    static void doOneStep() throws InterruptedException {
        System.out.println("leading");
        Thread.sleep(200);
    }

    public static void main(String[] args) throws InterruptedException {
        Locks locks = Locks.of(RedisClient.create(args[0]));
        System.out.println("waiting to lead");

        LockOptions options = locks.options().waitFor(LockOptions.FOREVER);

        while (true) {
            try (Lease lease = locks.acquire("lock:leader", options)) {
                while (lease.isHeld()) {
                    doOneStep();
                }
            } catch (LockLostException lost) {
                // Queue again.
            }
        }
    }
}
