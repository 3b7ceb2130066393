package packed;

import com.baomidou.lock.spring.boot.autoconfigure.LockAutoConfiguration;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import redislock.Lease;
import redislock.LockOptions;
import redislock.Locks;

/** The main class of the jar that PackedJarTest runs. It prints which threads can find the application's resources. */
@SpringBootApplication(exclude = LockAutoConfiguration.class) // lock4j would need the executor of the shop.
public class ResourceProbe {
    public static void main(String[] args) throws InterruptedException {
        try (var context = SpringApplication.run(ResourceProbe.class, args)) {
            // Nothing else uses Redis, so it is the lock that starts an event loop.
            probeLossCallback(context.getBean(Locks.class));
            probeEventLoops();
        }
    }

    private static void probeLossCallback(Locks locks) throws InterruptedException {
        var options = LockOptions.defaults().maxHold(Duration.ofSeconds(1));
        Lease lease = locks.acquire("lock:probe", options);

        var thread = new CompletableFuture<Thread>();
        lease.onLost(() -> thread.complete(Thread.currentThread()));
        probe("callback", thread.join());
    }

    /** The application's reactive code runs on these threads, even if it takes no lock. */
    private static void probeEventLoops() {
        for (Thread thread : Thread.getAllStackTraces().keySet()) {
            if (thread.getName().matches("lettuce-.*EventLoop.*")) {
                probe("event loop", thread);
            }
        }
    }

    private static void probe(String role, Thread thread) {
        boolean isFound = thread.getContextClassLoader().getResource("application.properties") != null;
        System.out.println("probe: " + role + (isFound ? " finds the resource" : " misses the resource"));
    }
}
