package redislock.tests;

import static java.util.concurrent.CompletableFuture.runAsync;
import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.mockito.ArgumentMatchers.any;
import static org.mockito.Mockito.mock;
import static org.mockito.Mockito.verify;
import static org.mockito.Mockito.when;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.elsewhere;
import static redislock.tests.Support.until;

import io.lettuce.core.RedisClient;
import io.lettuce.core.api.sync.RedisCommands;
import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.ForkJoinTask;
import java.util.concurrent.FutureTask;
import java.util.concurrent.locks.Lock;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.core.task.support.TaskExecutorAdapter;
import org.springframework.dao.CannotAcquireLockException;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import redislock.Lease;
import redislock.LockException;
import redislock.LockLostException;
import redislock.LockOptions;
import redislock.Locks;
import redislock.ServerLock;
import redislock.spring.ServerLockRegistry;
import redislock.testing.InMemoryLocks;

/** A ForkJoinPool can run a second task on a holder's thread. That task is no holder, but a nested call is one. */
class ReentryInForkJoinPoolTest extends Fixture {
    private static final String KEY = "orders:42";
    private static final String ADVICE = "virtual threads or a ThreadPoolExecutor";

    /** The locks that belong to a thread, and their exceptions. */
    enum Kind {
        SERVER_LOCK(LockException.class, IllegalMonitorStateException.class, LockLostException.class),
        REGISTRY(CannotAcquireLockException.class, IllegalStateException.class, ConcurrentModificationException.class);

        final Class<? extends RuntimeException> refusal;
        final Class<? extends RuntimeException> notHeld;
        final Class<? extends RuntimeException> loss;

        Kind(
                Class<? extends RuntimeException> refusal,
                Class<? extends RuntimeException> notHeld,
                Class<? extends RuntimeException> loss) {
            this.refusal = refusal;
            this.notHeld = notHeld;
            this.loss = loss;
        }

        Lock lockOf(Locks locks) {
            return this == SERVER_LOCK ? locks.getLock(KEY) : new ServerLockRegistry(locks, "orders").obtain("42");
        }
    }

    private final ForkJoinPool pool = new ForkJoinPool(1);

    ReentryInForkJoinPoolTest() {
        super(Library.LETTUCE);
        keep(pool::shutdownNow);
    }

    @ParameterizedTest
    @EnumSource
    void tasksThatCallLettuceLoseNoUpdate(Kind kind) {
        Lock order = kind.lockOf(locks);
        RedisClient client = keep(RedisClient.create(Library.NETTY, server.url()));
        RedisCommands<String, String> redis = keep(client.connect()).sync();
        redis.set("count", "0");

        Runnable update = () -> redis.set("count", Integer.toString(Integer.parseInt(redis.get("count")) + 1));

        // The pool prefers the tasks that were started on the waiting thread. It has 256 spare threads, and with more
        // waiters than that, it would reject the holder's wait for Lettuce.
        List<CompletableFuture<Void>> tasks = CompletableFuture.supplyAsync(() -> Stream.generate(
                                () -> runAsync(() -> hold(order, update)))
                        .limit(200)
                        .toList())
                .join();

        int updates = 0;
        for (CompletableFuture<Void> task : tasks) {
            try {
                task.join();
                updates++;
            } catch (CompletionException refused) {
                assertTrue(refused.getMessage().contains(ADVICE), refused::toString);
            }
        }

        assertEquals(Integer.toString(updates), redis.get("count"));
        assertFalse(server.has(KEY));
    }

    @ParameterizedTest
    @EnumSource
    void aSecondTaskCanNeitherLockNorUnlock(Kind kind) throws Exception {
        Lock order = kind.lockOf(locks);
        List<Executable> requests =
                List.of(order::lock, order::lockInterruptibly, order::tryLock, () -> order.tryLock(1, MINUTES));

        whileSuspended(order, () -> {
            requests.forEach(request -> assertSays(kind.refusal, ADVICE, request));
            assertThrows(kind.notHeld, order::unlock);
            assertTrue(server.has(KEY));
        });

        assertFalse(server.has(KEY));
    }

    @Test
    void aSecondTaskIsToldThatItHoldsNothing() throws Exception {
        whileSuspended(lock, () -> {
            assertFalse(lock.isHeldByCurrentThread());
            assertEquals(0, lock.getHoldCount());
            assertThrows(IllegalMonitorStateException.class, lock::lease);
            assertFalse(assertThrows(LockException.class, lock::lock).isTransient());
        });
    }

    @Test
    void aSecondTaskGetsOnlyTheKeysThatNobodyHolds() throws Exception {
        whileSuspended(lock, () -> {
            assertSays(LockException.class, "k is held by another task", locks.getMultiLock("free", "k")::tryLock);
            assertFalse(server.has("free"));

            reenter(locks.getLock("free"));
        });
    }

    @Test
    void aSecondTaskMayReadBesideAReader() throws Exception {
        ServerLock.ReadWrite both = locks.getReadWriteLock("k");
        ServerLock reader = both.readLock();

        whileSuspended(reader, () -> {
            assertFalse(reader.isHeldByCurrentThread());
            hold(reader, () -> assertEquals(1, reader.getHoldCount()));

            assertThrows(IllegalMonitorStateException.class, reader::unlock);
            assertSays(LockException.class, ADVICE, both.writeLock()::tryLock);
            assertTrue(server.has("k"));
        });

        assertFalse(server.has("k"));
    }

    @Test
    void aSecondTaskSharesNeitherAWriteLockNorAPermit() throws Exception {
        ServerLock.ReadWrite both = locks.getReadWriteLock("k");
        whileSuspended(both.writeLock(), () -> assertSays(LockException.class, ADVICE, both.readLock()::tryLock));

        Lock permit = locks.getLock("k", locks.options().limit(1));
        whileSuspended(permit, () -> assertSays(LockException.class, ADVICE, permit::tryLock));
    }

    @ParameterizedTest
    @EnumSource
    void aSecondTaskGetsALockThatTheFirstHasLost(Kind kind) throws Exception {
        var memory = keep(new InMemoryLocks());
        Lock order = kind.lockOf(memory);

        runInPool(() -> {
            order.lock();
            memory.lose(KEY);

            runSecondTask(() -> reenter(order));

            assertEquals(List.of(), memory.holders(KEY));
            assertThrows(kind.loss, order::unlock);
        });
    }

    @ParameterizedTest
    @EnumSource
    void aHoldThatAnEndedTaskHasLeftDoesNotHideTheHolder(Kind kind) throws Exception {
        Lock order = kind.lockOf(locks);

        runInPool(() -> {
            runSecondTask(order::lock);
            order.lock();

            runSecondTask(() -> assertSays(kind.refusal, ADVICE, order::tryLock));
        });
    }

    @ParameterizedTest
    @EnumSource
    void aNestedCallReentersInAPool(Kind kind) throws Exception {
        Lock order = kind.lockOf(locks);
        Runnable nested = () -> reenter(order);

        runInPool(() -> hold(order, () -> {
            nested.run();
            ForkJoinTask.adapt(nested).invoke();
            ForkJoinTask.invokeAll(ForkJoinTask.adapt(nested), ForkJoinTask.adapt(() -> {}));
            Stream.of(1).parallel().forEach(item -> nested.run());

            runSecondTask(() -> {});
            nested.run();
        }));

        assertFalse(server.has(KEY));
    }

    @ParameterizedTest
    @EnumSource
    void aNestedCallReentersInAFixedPoolOrAVirtualThread(Kind kind) throws Exception {
        Lock order = kind.lockOf(locks);
        Runnable nested = () -> reenter(order);
        ExecutorService fixed = Executors.newFixedThreadPool(2);
        keep(fixed::shutdownNow);

        fixed.submit(nested).get();
        elsewhere(Executors.callable(nested));

        assertFalse(server.has(KEY));
    }

    @ParameterizedTest
    @EnumSource
    void theItemsOfAParallelStreamTakeTurns(Kind kind) throws Exception {
        Lock order = kind.lockOf(locks);
        RedisClient client = keep(RedisClient.create(Library.NETTY, server.url()));
        RedisCommands<String, String> redis = keep(client.connect()).sync();
        redis.set("marks", "");

        Runnable update = () -> redis.set("marks", redis.get("marks") + "x");
        Stream.generate(() -> update).limit(50).toList().parallelStream().forEach(item -> hold(order, item));

        assertEquals(50, redis.get("marks").length());
    }

    @Test
    void theHeartbeatOfSpringsLeaderElectionReenters() throws Exception {
        var registry = new ServerLockRegistry(locks, "orders");
        var candidate = new LockRegistryLeaderInitiator(registry, new DefaultCandidate("me", "leader"));
        candidate.setTaskExecutor(new TaskExecutorAdapter(pool));
        candidate.setHeartBeatMillis(10);
        candidate.start();
        keep(candidate::stop);
        until(candidate.getContext()::isLeader);
        long fence = locks.holders("orders:leader").get(0).fence();

        // Each heartbeat renews the lease. The second of these shows that the first has ended.
        for (int heartbeat = 0; heartbeat < 2; heartbeat++) {
            server.call("CONFIG RESETSTAT");
            until(() -> server.says("INFO commandstats", "lock.renew"));
        }

        assertEquals(fence, locks.holders("orders:leader").get(0).fence());
    }

    @Test
    void aRegistryOnMocksCanBeReentered() throws Exception {
        Lease lease = mock(Lease.class);
        when(lease.remaining()).thenReturn(Duration.ofMinutes(1));

        Locks mocked = mock(Locks.class);
        when(mocked.options()).thenReturn(LockOptions.defaults());
        when(mocked.acquireUninterruptibly(any(), any())).thenReturn(lease);

        runInPool(() -> reenter(Kind.REGISTRY.lockOf(mocked)));

        verify(lease).close();
    }

    private void whileSuspended(Lock held, Runnable secondTask) throws Exception {
        runInPool(() -> hold(held, () -> runSecondTask(secondTask)));
    }

    /** The pool's only thread runs the task while the caller waits for it. */
    private static void runSecondTask(Runnable work) {
        ForkJoinTask.adapt(work).fork().join();
    }

    /** The future of the pool's own {@code submit} could run the work on the thread that waits for it. */
    private void runInPool(Runnable work) throws Exception {
        var task = new FutureTask<>(work, null);
        pool.execute(task);
        task.get();
    }

    private static void reenter(Lock lock) {
        hold(lock, () -> hold(lock, () -> {}));
    }

    private static void hold(Lock lock, Runnable work) {
        lock.lock();
        try {
            work.run();
        } finally {
            lock.unlock();
        }
    }
}
