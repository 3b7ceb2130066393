package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.mockito.ArgumentMatchers.any;
import static org.mockito.Mockito.mock;
import static org.mockito.Mockito.when;
import static redislock.tests.Support.elsewhere;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.ForkJoinTask;
import java.util.concurrent.FutureTask;
import java.util.concurrent.locks.Lock;
import java.util.function.Function;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.core.task.support.TaskExecutorAdapter;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import redislock.Lease;
import redislock.LockOptions;
import redislock.Locks;
import redislock.ServerLock;
import redislock.spring.ServerLockRegistry;

/** A ForkJoinPool can run a second task on a holder's thread. So a re-entry there is logged, and nothing else is. */
class ReentryInForkJoinPoolTest extends Fixture {
    private static final String WARNING = " was re-entered in a ForkJoinPool";

    /** The locks that belong to a thread. */
    enum Kind {
        SERVER_LOCK,
        REGISTRY;

        Function<String, Lock> locksOf(Locks locks) {
            return this == SERVER_LOCK ? locks::getLock : new ServerLockRegistry(locks, "orders")::obtain;
        }
    }

    private final LogLines log = keep(new LogLines());
    private final ForkJoinPool pool = new ForkJoinPool(1);

    ReentryInForkJoinPoolTest() {
        super(Library.LETTUCE);
        keep(pool::shutdownNow);
    }

    @ParameterizedTest
    @EnumSource
    void aSecondTaskOnTheHoldersThreadIsLogged(Kind kind) throws Exception {
        Lock shared = kind.locksOf(locks).apply("shared");
        ForkJoinTask<?> second = ForkJoinTask.adapt(() -> hold(shared, () -> {}));

        // The pool's only thread runs the second task while the holder waits for it.
        runInPool(() -> hold(shared, () -> second.fork().join()));

        log.await("shared" + WARNING);
    }

    @ParameterizedTest
    @EnumSource
    void onlyTheFirstReentryIsLogged(Kind kind) throws Exception {
        Function<String, Lock> named = kind.locksOf(locks);
        runInPool(() -> reenter(named.apply("first")));
        runInPool(() -> reenter(named.apply("first")));
        runInPool(() -> reenter(named.apply("second")));

        // Lines are written in order, so the warning of another Locks comes last.
        Lock last = connect(server.url()).getLock("last");
        runInPool(() -> reenter(last));
        log.await("last" + WARNING);

        assertEquals(1, log.count("first" + WARNING));
        assertEquals(0, log.count("second" + WARNING));
    }

    @Test
    void aReadLockInsideTheWriteLockIsLogged() throws Exception {
        ServerLock.ReadWrite both = locks.getReadWriteLock("both");

        runInPool(() -> hold(both.writeLock(), () -> hold(both.readLock(), () -> {})));

        log.await("both" + WARNING);
    }

    @Test
    void aMultiLockIsLoggedOnlyForAKeyThatTheThreadHolds() throws Exception {
        Lock several = locks.getMultiLock("free", "held");
        runInPool(() -> hold(several, () -> {}));

        runInPool(() -> hold(locks.getLock("held"), () -> hold(several, () -> {})));

        log.await("held" + WARNING);
        assertEquals(1, log.count(WARNING));
    }

    @ParameterizedTest
    @EnumSource
    void aReentryInAFixedPoolOrAVirtualThreadIsNotLogged(Kind kind) throws Exception {
        Function<String, Lock> named = kind.locksOf(locks);
        Runnable nested = () -> reenter(named.apply("quiet"));
        ExecutorService fixed = Executors.newFixedThreadPool(2);
        keep(fixed::shutdownNow);

        fixed.submit(nested).get();
        elsewhere(Executors.callable(nested));

        assertNothingWasLogged(named);
    }

    @ParameterizedTest
    @EnumSource
    void aParallelStreamWithoutAReentryIsNotLogged(Kind kind) throws Exception {
        Function<String, Lock> named = kind.locksOf(locks);
        Runnable holdTwoKeys = () -> hold(named.apply("outer"), () -> hold(named.apply("inner"), () -> {}));

        runInPool(() -> IntStream.range(0, 50).parallel().forEach(item -> holdTwoKeys.run()));

        assertNothingWasLogged(named);
    }

    @Test
    void theHeartbeatOfSpringsLeaderElectionIsNotLogged() throws Exception {
        var registry = new ServerLockRegistry(locks, "orders");
        var leadersPool = new ForkJoinPool(1);
        keep(leadersPool::shutdownNow);

        var candidate = new LockRegistryLeaderInitiator(registry, new DefaultCandidate("me", "leader"));
        candidate.setTaskExecutor(new TaskExecutorAdapter(leadersPool));
        candidate.setHeartBeatMillis(10);
        candidate.start();
        keep(candidate::stop);
        until(candidate.getContext()::isLeader);

        // Each heartbeat renews the lease. The second of these shows that the first has ended.
        for (int heartbeat = 0; heartbeat < 2; heartbeat++) {
            server.call("CONFIG RESETSTAT");
            until(() -> server.says("INFO commandstats", "lock.renew"));
        }

        assertNothingWasLogged(registry::obtain);
    }

    @Test
    void aRegistryOnMocksCanBeReentered() throws Exception {
        Lease lease = mock(Lease.class);
        when(lease.remaining()).thenReturn(Duration.ofMinutes(1));

        Locks mocked = mock(Locks.class);
        when(mocked.options()).thenReturn(LockOptions.defaults());
        when(mocked.acquireUninterruptibly(any(), any())).thenReturn(lease);

        runInPool(() -> reenter(new ServerLockRegistry(mocked, "orders").obtain("mocked")));

        log.await("orders:mocked" + WARNING);
    }

    /** Only the first re-entry is logged. So if the one that this method makes is logged, no earlier one was. */
    private void assertNothingWasLogged(Function<String, Lock> named) throws Exception {
        runInPool(() -> reenter(named.apply("logged")));
        until(() -> log.count(WARNING) > 0);

        assertEquals(1, log.count("logged" + WARNING));
        assertEquals(1, log.count(WARNING));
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
