package redislock.tests;

import static java.util.concurrent.CompletableFuture.runAsync;
import static java.util.concurrent.CompletableFuture.supplyAsync;
import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.Lock;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;
import org.springframework.dao.CannotAcquireLockException;
import redislock.Lease;
import redislock.Locks;
import redislock.spring.ServerLockProvider;
import redislock.spring.ServerLockRegistry;
import redislock.testing.InMemoryLocks;
import redislock.tests.Methods.Step;

/** Blocking calls in the tasks of a ForkJoinPool, where the wait for a future may run other tasks on its thread. */
class ForkJoinPoolTest extends Fixture {
    /** The common pool starts at most this many threads in place of blocked ones. */
    private static final int SPARE_THREADS = 256;

    /** In these rows of {@link Methods}, the test itself waits for a future. */
    private static final Set<String> ASYNCHRONOUS = Set.of("semaphore", "withLockAsync", "withAllAsync", "closeAsync");

    private final AtomicInteger holders = new AtomicInteger();

    ForkJoinPoolTest() {
        super(Library.LETTUCE);
    }

    @BeforeAll
    static void futuresUseTheCommonPool() {
        assertTrue(ForkJoinPool.getCommonPoolParallelism() > 1, "run Java with -XX:ActiveProcessorCount=8");
    }

    @Test
    void theTasksOfATaskFinishOneAtATime() throws Exception {
        List<CompletableFuture<Void>> tasks =
                supplyAsync(() -> startHolders(20)).get();

        awaitAll(tasks);
        assertFalse(server.has("k"));
    }

    @Test
    void aHoldersTaskWaitsWhileTheHolderLocksASecondKey() throws Exception {
        Lock second = locks.getLock("second");
        var tasks = new ArrayList<CompletableFuture<Void>>();

        // Other threads may take all of the holder's tasks before it waits, so one round is not enough.
        for (int round = 0; round < 10; round++) {
            runAsync(() -> hold(() -> {
                        tasks.addAll(startHolders(20));
                        second.lock();
                        second.unlock();
                    }))
                    .get(1, MINUTES);
            awaitAll(tasks);
        }
    }

    @Test
    void moreTasksWaitThanThePoolHasThreads() throws Exception {
        Lease holder = locks.acquire("k");
        List<CompletableFuture<Void>> tasks = startHolders(300);

        int threads = ForkJoinPool.getCommonPoolParallelism() + SPARE_THREADS;
        until(() -> ((List<?>) server.call("LOCK.WAITERS k")).size() >= threads);
        holder.close();

        awaitAll(tasks);
        assertFalse(server.has("k"));
    }

    @Test
    void waitersLeaveThePoolFreeForOtherWork() throws Exception {
        Lease holder = locks.acquire("k");
        List<CompletableFuture<Void>> tasks = startHolders(20);
        server.awaitWaiters("k", 20);

        runAsync(holder::close).get(1, MINUTES);
        awaitAll(tasks);
    }

    /** The README describes this. It also shows that the following tests can see such a task. */
    @Test
    void theProgramsOwnWaitRunsOtherTasks() throws Exception {
        var ranHere = new CompletableFuture<Void>();
        Step awaitOtherTask = () -> ranHere.get(1, MINUTES);

        assertDoesNotThrow(() -> besideOtherTasks(awaitOtherTask, ranHere).get());
    }

    @TestFactory
    Stream<DynamicTest> noMethodRunsOtherTasks() {
        boolean hasGuard = !server.says("INFO server", "redis_version:6");
        var rows = new Methods(hasGuard).rows;

        return rows.keySet().stream()
                .filter(name -> !ASYNCHRONOUS.contains(name))
                .map(name -> dynamicTest(name, () -> {
                    var cell = new HealthyCell(locks, name);
                    startAlone(() -> rows.get(name).run(cell)).get();
                }));
    }

    @Test
    void aHandOverDuringARenewalRunsNoOtherTask() throws Exception {
        Lease lease = locks.acquire("k");
        server.call("CLIENT PAUSE 500");
        Thread renewing = start(() -> {
                    lease.renew();
                    return null;
                })
                .thread();
        until(() -> renewing.getState() != Thread.State.RUNNABLE);

        startAlone(lease::handOver).get();
        assertTrue(server.has("k"));
    }

    @Test
    void aMultiLockThatStartsAgainRunsNoOtherTask() throws Exception {
        Lease holder = locks.acquire("second");
        Future<?> task = startAlone(() -> {
            lock.lock();
            locks.getMultiLock("k", "second").lock();
        });

        server.awaitWaiters("second", 1);
        lock.forceUnlock();
        holder.close();

        task.get();
        assertEquals(2L, server.call("EXISTS k second"));
    }

    @Test
    void closingRunsNoOtherTask() throws Exception {
        Lease lease = locks.acquire("k");
        server.call("CLIENT PAUSE 500");
        lease.closeAsync();

        startAlone(locks::close).get();
        assertFalse(server.has("k"));
    }

    @Test
    void aNestedLockOfARegistryRunsNoOtherTaskInAnOutage() throws Exception {
        var memory = keep(new InMemoryLocks());
        Lock order = new ServerLockRegistry(memory, "orders").obtain("42");
        var isDown = new Semaphore(0);
        Future<?> task = startAlone(() -> {
            order.lock();
            memory.setDown(true);
            assertThrows(CannotAcquireLockException.class, order::tryLock);

            isDown.release();
            order.lock();
        });

        until(() -> isDown.tryAcquire() || task.isDone());
        Thread.sleep(300);
        memory.setDown(false);
        task.get();
    }

    @Test
    void closingAProviderRunsNoOtherTask() throws Exception {
        var provider = new ServerLockProvider(locks, "prod");
        var job = provider.lock(SpringTest.job(0)).orElseThrow();
        Future<?> task = startAlone(provider::close);

        Thread.sleep(300);
        job.unlock();
        task.get();
    }

    @Test
    void aWaiterSleepsAfterShutdownNowAndKeepsTheInterrupt() throws Exception {
        Lease holder = locks.acquire("k");
        var pool = new ForkJoinPool(1);
        var waiter = new CompletableFuture<Thread>();
        var isStopped = new Semaphore(0);
        Future<Boolean> isInterrupted = startIn(pool, () -> {
            waiter.complete(Thread.currentThread());
            isStopped.acquireUninterruptibly();
            lock.lock();
            return Thread.currentThread().isInterrupted();
        });

        Thread thread = waiter.get();
        pool.shutdownNow();
        isStopped.release();
        server.awaitWaiters("k", 1);
        awaitSleep(thread);

        thread.interrupt();
        awaitSleep(thread);

        holder.close();
        assertTrue(isInterrupted.get());
    }

    @Test
    void shutdownNowEndsAnInterruptibleWait() throws Exception {
        locks.acquire("k");
        var pool = new ForkJoinPool(1);
        Future<Lease> lease = startIn(pool, () -> locks.acquire("k"));
        server.awaitWaiters("k", 1);

        pool.shutdownNow();
        assertSays(ExecutionException.class, "InterruptedException", lease::get);
        server.awaitWaiters("k", 0);
    }

    private static void awaitSleep(Thread thread) throws Exception {
        until(() -> thread.getState() == Thread.State.WAITING && !thread.isInterrupted());
    }

    private static <T> Future<T> startIn(ForkJoinPool pool, Callable<T> work) {
        var task = new FutureTask<>(work);
        pool.execute(task);
        return task;
    }

    private List<CompletableFuture<Void>> startHolders(int count) {
        return Stream.generate(() -> runAsync(() -> hold(Thread::yield)))
                .limit(count)
                .toList();
    }

    private void hold(Runnable work) {
        lock.lock();
        try {
            assertEquals(1, holders.incrementAndGet(), "holders at the same time");
            work.run();
        } finally {
            holders.decrementAndGet();
            lock.unlock();
        }
    }

    private static void awaitAll(List<CompletableFuture<Void>> tasks) throws Exception {
        CompletableFuture.allOf(tasks.toArray(CompletableFuture<?>[]::new)).get(1, MINUTES);
    }

    /** Starts the step in the common pool. It fails if another task runs on its thread meanwhile. */
    private static Future<?> startAlone(Step step) {
        var ranHere = new CompletableFuture<Void>();
        Step checked = () -> {
            step.run();
            assertFalse(ranHere.isDone(), "another task has run on the thread of the call");
        };
        return besideOtherTasks(checked, ranHere);
    }

    /** Starts the step with other tasks in its thread's queue. One that runs on that thread completes the future. */
    private static Future<?> besideOtherTasks(Step step, CompletableFuture<Void> ranHere) {
        return startIn(ForkJoinPool.commonPool(), () -> {
            Thread thread = Thread.currentThread();
            var isOver = new Semaphore(0);
            int tasks = 4 * ForkJoinPool.getCommonPoolParallelism();

            for (int i = 0; i < tasks; i++) {
                runAsync(() -> {
                    if (Thread.currentThread() == thread) {
                        ranHere.complete(null);
                    } else {
                        // Otherwise the idle threads would empty the queue at once.
                        isOver.acquireUninterruptibly();
                    }
                });
            }

            try {
                step.run();
                return null;
            } finally {
                isOver.release(tasks);
            }
        });
    }

    /** A server without faults. */
    private record HealthyCell(Locks locks, String key) implements Methods.Cell {
        @Override
        public void mayFail(Step step) throws Exception {
            step.run();
        }

        @Override
        public void mustPass(Step step) throws Exception {
            step.run();
        }
    }
}
