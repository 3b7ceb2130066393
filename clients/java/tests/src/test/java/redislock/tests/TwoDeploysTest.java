package redislock.tests;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.start;

import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.integration.redis.util.RedisLockRegistry;
import redislock.Locks;
import redislock.spring.ServerLockRegistry;

/**
 * The two deploys of docs/migrating.md, with real Redisson and Spring Integration, on a server without any setting.
 * Each version of the application has its own clients. The first deploy runs the code that the page prints.
 */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class TwoDeploysTest {
    private static final Path PAGE = Path.of("../../docs/migrating.md");
    private static final int PERMITS = 3;
    private static final int THREADS = 4;
    private static final int ROUNDS = 25;

    /** What the application locks, and how many holders that allows. */
    enum Kind {
        LOCK(1),
        READ_LOCK(2 * THREADS),
        WRITE_LOCK(1),
        SEMAPHORE(PERMITS),
        REGISTRY(1);

        final int holders;

        Kind(int holders) {
            this.holders = holders;
        }
    }

    /** One version of the application. */
    private interface Application {
        void runLocked(Kind kind, Runnable work) throws Exception;
    }

    private final Deque<AutoCloseable> opened = new ArrayDeque<>();
    private final Server server = keep(new Server(Server.MODULE));
    private Application original;
    private Application firstDeploy;
    private Application secondDeploy;

    @BeforeAll
    void startApplications(@TempDir Path folder) throws Exception {
        original = original();
        firstDeploy = firstDeploy(folder);
        secondDeploy = secondDeploy();
    }

    @AfterAll
    void closeAll() throws Exception {
        for (AutoCloseable resource : opened) {
            resource.close();
        }
    }

    @ParameterizedTest
    @EnumSource(names = "READ_LOCK", mode = EnumSource.Mode.EXCLUDE)
    void underLoadNoRolloutThrowsOrAdmitsTooManyHolders(Kind kind) throws Exception {
        contend(kind, List.of(original, firstDeploy));
        contend(kind, List.of(firstDeploy, secondDeploy));
    }

    /** Beside writers, half of the threads are readers. */
    private static void contend(Kind kind, List<Application> versions) throws Exception {
        var room = new Room(kind.holders);
        var workers = new ArrayList<Future<?>>();

        for (Application version : versions) {
            for (int thread = 0; thread < THREADS; thread++) {
                boolean reads = kind == Kind.WRITE_LOCK && thread % 2 == 0;
                workers.add(reads ? repeat(version, Kind.READ_LOCK, room::read) : repeat(version, kind, room::occupy));
            }
        }

        for (Future<?> worker : workers) {
            worker.get();
        }
        assertEquals(versions.size() * THREADS * ROUNDS, room.visits.get());
    }

    private static Future<?> repeat(Application version, Kind kind, Runnable work) {
        var worker = start(() -> {
            for (int round = 0; round < ROUNDS; round++) {
                version.runLocked(kind, work);
            }
            return null;
        });
        return worker.result();
    }

    /** Fails if it has too many holders, or a reader beside a writer. */
    private static final class Room {
        final AtomicInteger visits = new AtomicInteger();
        private final AtomicInteger holders = new AtomicInteger();
        private final int limit;

        Room(int limit) {
            this.limit = limit;
        }

        void occupy() {
            assertTrue(holders.incrementAndGet() <= limit, "too many holders");
            work();
            holders.decrementAndGet();
        }

        void read() {
            assertEquals(0, holders.get(), "a reader has joined a writer");
            work();
            assertEquals(0, holders.get(), "a writer has joined a reader");
        }

        private void work() {
            visits.incrementAndGet();
            LockSupport.parkNanos(2_000_000);
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"READ_LOCK", "SEMAPHORE"})
    void duringARolloutAllWhoMayShareGetInTogether(Kind kind) throws Exception {
        meetInside(kind, kind.holders, List.of(original, firstDeploy));
        meetInside(kind, kind.holders, List.of(firstDeploy, secondDeploy));
    }

    @ParameterizedTest
    @EnumSource(names = {"LOCK", "WRITE_LOCK", "REGISTRY"})
    void skippingTheFirstDeployGivesTwoHolders(Kind kind) throws Exception {
        meetInside(kind, 2, List.of(original, secondDeploy));
    }

    /** Each holder keeps its lock until all have one. */
    private static void meetInside(Kind kind, int holders, List<Application> versions) throws Exception {
        var missing = new CountDownLatch(holders);
        Runnable meet = () -> {
            missing.countDown();
            assertTrue(assertDoesNotThrow(() -> missing.await(1, MINUTES)), "a holder is missing");
        };

        var workers = new ArrayList<Future<?>>();
        for (int i = 0; i < holders; i++) {
            Application version = versions.get(i % versions.size());
            var worker = start(() -> {
                version.runLocked(kind, meet);
                return null;
            });
            workers.add(worker.result());
        }

        for (Future<?> worker : workers) {
            worker.get();
        }
    }

    private Application original() {
        RedissonClient redisson = redisson();
        RedisLockRegistry registry = oldRegistry();
        var exports = redisson.getSemaphore("exports");
        exports.trySetPermits(PERMITS);

        return (kind, work) -> {
            switch (kind) {
                case LOCK -> with(redisson.getLock("order:42"), work);
                case READ_LOCK -> with(redisson.getReadWriteLock("prices").readLock(), work);
                case WRITE_LOCK -> with(redisson.getReadWriteLock("prices").writeLock(), work);
                case REGISTRY -> with(registry.obtain("42"), work);
                default -> {
                    exports.acquire();
                    try {
                        work.run();
                    } finally {
                        exports.release();
                    }
                }
            }
        };
    }

    private Application firstDeploy(Path folder) throws Exception {
        String readers = Readme.block(PAGE, "getReadWriteLock");
        List<String> spring =
                Readme.block(PAGE, "new ServerLockRegistry").strip().lines().toList();

        // The first line for Spring declares a field.
        String code = """
                import org.redisson.api.*;
                import org.springframework.integration.redis.util.RedisLockRegistry;
                import java.util.concurrent.locks.Lock;
                import redislock.*;
                import redislock.spring.*;

                public class FirstDeploy {
                    public static RedissonClient redisson;
                    public static RedisLockRegistry oldRegistry;
                    public static Locks locks;
                    %s
                    %s
                    public void LOCK(Runnable work) { %s }
                    public void READ_LOCK(Runnable work) { %s }
                    public void WRITE_LOCK(Runnable work) { %s }
                    public void SEMAPHORE(Runnable work) throws Exception { %s }
                    public void REGISTRY(Runnable work) { %s }
                }
                """.formatted(
                        spring.getFirst(),
                        Readme.block(PAGE, "void withBoth"),
                        Readme.block(PAGE, "redisson.getLock"),
                        readers,
                        readers.replace("readLock", "writeLock"),
                        Readme.block(PAGE, "getSemaphore"),
                        spring.getLast());

        Class<?> type = Readme.compile(folder, "FirstDeploy", code, Readme.CLASSPATH);
        type.getField("redisson").set(null, redisson());
        type.getField("oldRegistry").set(null, oldRegistry());
        type.getField("locks").set(null, locks());

        Object application = type.getConstructor().newInstance();
        return (kind, work) -> type.getMethod(kind.name(), Runnable.class).invoke(application, work);
    }

    private Application secondDeploy() {
        Locks locks = locks();
        var registry = new ServerLockRegistry(locks, "lock:orders");

        return (kind, work) -> {
            Lock lock = switch (kind) {
                case LOCK -> locks.getLock("lock:order:42");
                case READ_LOCK -> locks.getReadWriteLock("lock:prices").readLock();
                case WRITE_LOCK -> locks.getReadWriteLock("lock:prices").writeLock();
                case SEMAPHORE -> locks.getLock("lock:exports", locks.options().limit(PERMITS));
                case REGISTRY -> registry.obtain("42");
            };
            with(lock, work);
        };
    }

    private static void with(Lock lock, Runnable work) {
        lock.lock();
        try {
            work.run();
        } finally {
            lock.unlock();
        }
    }

    private RedissonClient redisson() {
        var config = new Config().setNettyThreads(2);
        config.useSingleServer()
                .setAddress(server.url())
                .setConnectionMinimumIdleSize(1)
                .setTimeout(60_000);

        RedissonClient redisson = Redisson.create(config);
        keep(redisson::shutdown);
        return redisson;
    }

    private RedisLockRegistry oldRegistry() {
        var factory = new LettuceConnectionFactory("127.0.0.1", server.port);
        factory.start();
        keep(factory::destroy);
        return new RedisLockRegistry(factory, "orders");
    }

    private Locks locks() {
        return keep(Locks.of(keep(Library.LETTUCE.client(server.url()))));
    }

    private <T extends AutoCloseable> T keep(T resource) {
        opened.push(resource);
        return resource;
    }
}
