package redislock.tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static redislock.tests.Support.until;

import io.lettuce.core.RedisClient;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Phaser;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import redislock.Lease;
import redislock.LockListener;
import redislock.LockOptions;
import redislock.Locks;

/** In a process that can't start another thread, a request either works, or fails and leaves no lock. */
class ThreadLimitTest {
    /** Each scene runs in a process of its own, where the stack of a thread needs twice this much address space. */
    private static final long SPARE_BYTES = 512 << 20;

    enum Scene {
        FIRST_LOCK,
        LISTENER,
        CALLBACKS
    }

    @ParameterizedTest
    @EnumSource
    void noLockIsLeftBehind(Scene scene) throws Exception {
        try (var server = new Server(Server.MODULE)) {
            var command = new ProcessBuilder(
                    System.getProperty("java.home") + "/bin/java",
                    "-Xss" + 2 * SPARE_BYTES,
                    "-XX:TieredStopAtLevel=1",
                    "-XX:+UseSerialGC",
                    "-cp",
                    System.getProperty("java.class.path"),
                    ThreadLimitTest.class.getName(),
                    scene.name(),
                    server.url());

            // Each further arena of malloc would use up spare address space.
            command.environment().put("MALLOC_ARENA_MAX", "1");
            Process program = command.redirectErrorStream(true).start();

            String output = new String(program.getInputStream().readAllBytes(), UTF_8);
            assertEquals(0, program.waitFor(), output);
            assertEquals(0L, server.call("DBSIZE"));
        }
    }

    static void main(String[] args) throws Exception {
        try (RedisClient redis = RedisClient.create(args[1]);
                Locks locks = Locks.of(redis, Support.LONG)) {
            switch (Scene.valueOf(args[0])) {
                case FIRST_LOCK -> aFailedFirstRequestDoesNotSpoilTheNext(locks);
                case LISTENER -> aLeaseIsRenewedWithoutItsListener(locks);
                case CALLBACKS -> callbacksWaitForTheirThreads(locks);
                default -> throw new IllegalArgumentException(args[0]);
            }
        }
    }

    private static void aFailedFirstRequestDoesNotSpoilTheNext(Locks locks) throws Exception {
        forbidThreads();
        assertThrows(OutOfMemoryError.class, () -> locks.acquire("first"));

        allowThreads();
        awaitRenewalAndClose(locks, locks.options());
    }

    private static void aLeaseIsRenewedWithoutItsListener(Locks locks) throws Exception {
        locks.acquire("connect").close();

        forbidThreads();
        awaitRenewalAndClose(locks, locks.options().listener(new LockListener() {}));
        allowThreads();
    }

    private static void awaitRenewalAndClose(Locks locks, LockOptions options) throws Exception {
        try (Lease lease = locks.acquire("k", options.ttl(Duration.ofSeconds(6)))) {
            // Only a renewal moves the deadline beyond this time.
            Instant unrenewed = Instant.now().plusSeconds(6);
            until(() -> Instant.now().plus(lease.remaining()).isAfter(unrenewed));
        }
    }

    private static void callbacksWaitForTheirThreads(Locks locks) throws Exception {
        locks.acquire("connect").close();
        forbidThreads();

        // The jobs wait for each other, so each needs a thread.
        var together = new Phaser(5);
        var jobs = new ArrayList<CompletableFuture<Integer>>();
        while (jobs.size() < together.getRegisteredParties()) {
            String key = "k" + jobs.size();
            jobs.add(locks.withLockAsync(key, _ -> completedFuture(together.arriveAndAwaitAdvance())));
            until(() -> !locks.holders(key).isEmpty());
        }

        allowThreads();
        for (var job : jobs) {
            job.get(1, MINUTES);
        }
    }

    private static void forbidThreads() throws Exception {
        String size = Files.readAllLines(Path.of("/proc/self/status")).stream()
                .filter(line -> line.startsWith("VmSize:"))
                .findFirst()
                .orElseThrow();
        long usedBytes = 1024 * Long.parseLong(size.replaceAll("\\D", ""));

        limitAddressSpace(Long.toString(usedBytes + SPARE_BYTES));
        assertThrows(OutOfMemoryError.class, new Thread()::start);
    }

    private static void allowThreads() throws Exception {
        limitAddressSpace("unlimited");
    }

    private static void limitAddressSpace(String bytes) throws Exception {
        long self = ProcessHandle.current().pid();
        var command = new ProcessBuilder("prlimit", "--pid=" + self, "--as=" + bytes + ":");
        assertEquals(0, command.inheritIO().start().waitFor());
    }
}
