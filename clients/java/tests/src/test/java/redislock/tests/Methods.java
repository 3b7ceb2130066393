package redislock.tests;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.Lock;
import java.util.function.Function;
import java.util.function.Supplier;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import redislock.Lease;
import redislock.LockOptions;
import redislock.Locks;
import redislock.ServerLock;
import redislock.spring.ServerLockProvider;
import redislock.spring.ServerLockRegistry;

/** The rows of {@link MatrixTest}: each public method that talks to the server, with the result that is right. */
final class Methods {
    /** A step that may throw. */
    interface Step {
        void run() throws Exception;
    }

    /** The surroundings of one cell. Before and after its one step, the server works. */
    interface Cell {
        Locks locks();

        String key();

        /** Runs the step in the state under test. It must pass, or fail with a transient error. */
        void mayFail(Step step) throws Exception;

        /** The same for a step that must pass in each state. */
        void mustPass(Step step) throws Exception;
    }

    /** Prepares a call, makes it, and releases what the caller knows that it holds. */
    interface Row {
        void run(Cell cell) throws Exception;
    }

    private interface Call<T> {
        void run(Cell cell, T subject) throws Exception;
    }

    private static final Duration LONGER = Duration.ofHours(1);

    final Map<String, Row> rows = new LinkedHashMap<>();

    Methods(boolean hasGuard) {
        addRequests();
        addLeases(hasGuard);
        addThreadLocks();
        addRegistry();
        addShedLock();
    }

    private void addRequests() {
        request("try", (cell, once) -> cell.locks().acquire(cell.key(), once).close());
        request(
                "session",
                (cell, once) ->
                        cell.locks().acquire(cell.key(), once.session(true)).closeAsync());
        request(
                "semaphore",
                (cell, once) -> cell.locks()
                        .acquireAsync(cell.key(), once.limit(3))
                        .get()
                        .close());
        request(
                "acquireAll",
                (cell, once) -> cell.locks().acquireAll(twoKeys(cell), once).close());
        request(
                "withLockAsync",
                (cell, once) -> cell.locks()
                        .withLockAsync(cell.key(), once, CompletableFuture::completedFuture)
                        .get());
        request(
                "withAllAsync",
                (cell, once) -> cell.locks()
                        .withAllAsync(twoKeys(cell), once, CompletableFuture::completedFuture)
                        .get());
        request("ping", (cell, once) -> cell.locks().ping());

        rows.put(
                "wait",
                cell -> cell.mustPass(() -> cell.locks().acquire(cell.key()).close()));
        rows.put("health", cell -> {
            cell.locks().acquire(cell.key()).close();
            cell.mustPass(() -> assertFalse(cell.locks().health(LONGER).lasting()));
        });
    }

    private void request(String name, Call<LockOptions> call) {
        rows.put(
                name,
                cell -> cell.mayFail(() -> call.run(cell, cell.locks().options().waitFor(Duration.ZERO))));
    }

    private static List<String> twoKeys(Cell cell) {
        return List.of(cell.key(), cell.key() + ":2");
    }

    private void addLeases(boolean hasGuard) {
        held("renew", (cell, lease) -> {
            lease.renew(LONGER);
            assertTrue(lease.remaining().toMinutes() > 30);
        });
        held(
                "holders",
                (cell, lease) -> assertEquals(
                        lease.owner(), cell.locks().holders(cell.key()).get(0).owner()));
        held("isLocked", (cell, lease) -> assertTrue(lock(cell).isLocked()));
        held("remainTimeToLive", (cell, lease) -> assertTrue(lock(cell).remainTimeToLive() > 0));
        held("refusal", (cell, lease) -> assertFalse(lock(cell).tryLock()));
        if (hasGuard) {
            held("guarded", (cell, lease) -> assertEquals(0L, lease.guarded("DEL", "absent")));
        }

        rows.put("close", cell -> cell.mustPass(cell.locks().acquire(cell.key())::close));
        rows.put("closeAsync", cell -> {
            Lease lease = cell.locks().acquireAll(twoKeys(cell), cell.locks().options());
            cell.mustPass(() -> lease.closeAsync().get());
        });
        rows.put("takeOver", cell -> {
            String owner = cell.locks().acquire(cell.key()).handOver();
            Supplier<Lease> takeOver =
                    () -> cell.locks().takeOver(cell.key(), owner, cell.locks().options());
            cell.mayFail(() -> takeOver.get().handOver());
            takeOver.get().close();
        });
    }

    private void held(String name, Call<Lease> call) {
        rows.put(name, cell -> {
            try (Lease lease = cell.locks().acquire(cell.key())) {
                cell.mayFail(() -> call.run(cell, lease));
            }
        });
    }

    private static ServerLock lock(Cell cell) {
        return cell.locks().getLock(cell.key());
    }

    private static ServerLock.ReadWrite halves(Cell cell) {
        return cell.locks().getReadWriteLock(cell.key());
    }

    private void addThreadLocks() {
        addLock("lock", Methods::lock);
        addLock("readLock", cell -> halves(cell).readLock());
        addLock("multiLock", cell -> cell.locks().getMultiLock(twoKeys(cell).toArray(String[]::new)));
        addForceUnlock("forceUnlock", Methods::lock);
        addForceUnlock("writeLock.forceUnlock", cell -> halves(cell).writeLock());

        rows.put("longerNestedLock", cell -> {
            lock(cell).lock(15, MINUTES);
            cell.mayFail(() -> tryAndUnlock(lock(cell)));
            lock(cell).unlock();
        });
        rows.put("downgrade", cell -> {
            var both = halves(cell);
            both.writeLock().lock();
            both.readLock().lock();
            cell.mustPass(both.writeLock()::unlock);

            cell.locks()
                    .acquire(cell.key(), cell.locks().options().shared(true))
                    .close();
            both.readLock().unlock();
        });
    }

    private void addLock(String name, Function<Cell, Lock> locks) {
        rows.put(name + ".tryLock", cell -> cell.mayFail(() -> tryAndUnlock(locks.apply(cell))));
        rows.put(name + ".nested", cell -> {
            Lock lock = locks.apply(cell);
            lock.lock();
            cell.mayFail(() -> tryAndUnlock(lock));
            lock.unlock();
        });
        rows.put(name + ".unlock", cell -> {
            Lock lock = locks.apply(cell);
            lock.lock();
            cell.mustPass(lock::unlock);
        });
    }

    private static void tryAndUnlock(Lock lock) {
        assertTrue(lock.tryLock());
        lock.unlock();
    }

    private void addForceUnlock(String name, Function<Cell, ServerLock> locks) {
        rows.put(name, cell -> {
            Lease lease = cell.locks().acquire(cell.key());
            cell.mayFail(() -> {
                locks.apply(cell).forceUnlock();
                assertFalse(lock(cell).isLocked());
            });
            lease.closeAsync();
        });
    }

    private void addRegistry() {
        addLock("registry", cell -> registry(cell).obtain("42"));
        rows.put("registry.renewLock", cell -> {
            ServerLockRegistry registry = registry(cell);
            registry.obtain("42").lock();
            cell.mayFail(() -> registry.renewLock("42"));
            registry.obtain("42").unlock();
        });
    }

    private static ServerLockRegistry registry(Cell cell) {
        return new ServerLockRegistry(cell.locks(), cell.key(), LONGER);
    }

    private void addShedLock() {
        rows.put("job.lock", cell -> cell.mayFail(() -> lockJob(cell, 0).unlock()));
        rows.put("job.unlock", cell -> cell.mustPass(lockJob(cell, 0)::unlock));
        rows.put("job.lockAtLeastFor", cell -> cell.mustPass(lockJob(cell, 12)::unlock));
        rows.put("job.extend", cell -> {
            SimpleLock job = lockJob(cell, 0);
            cell.mustPass(() -> job.extend(LONGER, Duration.ZERO).orElseThrow().unlock());
        });
    }

    private static SimpleLock lockJob(Cell cell, int atLeastSeconds) {
        var job = new LockConfiguration(Instant.now(), "report", LONGER, Duration.ofSeconds(atLeastSeconds));
        return new ServerLockProvider(cell.locks(), "prod", cell.key())
                .lock(job)
                .orElseThrow();
    }
}
