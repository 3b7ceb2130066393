package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.mockito.ArgumentMatchers.any;
import static org.mockito.Mockito.mock;
import static org.mockito.Mockito.when;
import static redislock.tests.Support.assertSays;

import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Lazy;
import redislock.Holder;
import redislock.Lease;
import redislock.LockException;
import redislock.LockLostException;
import redislock.LockNotGrantedException;
import redislock.LockOptions;
import redislock.Locks;
import redislock.spring.ServerLockProvider;
import redislock.spring.ServerLockRegistry;
import redislock.testing.InMemoryLocks;

/** A test of the application can replace each type. */
class StubTest {
    record Service(Locks locks) {
        Service(@Lazy Locks locks) {
            this.locks = locks;
        }
    }

    @Test
    void springCanInjectLocksLazily() throws Exception {
        try (var spring = new AnnotationConfigApplicationContext()) {
            spring.registerBean(Locks.class, () -> new InMemoryLocks());
            spring.register(Service.class);
            spring.refresh();

            assertEquals(1, spring.getBean(Service.class).locks().acquire("k").fence());
        }
    }

    @Test
    void aStubCanBeWrittenByHand() throws Exception {
        var lost = new Lease() {
            @Override
            public void close() {
                throw new LockLostException("k", "by the stub");
            }
        };
        var stub = new Locks() {
            @Override
            public Lease acquire(String key, LockOptions options) {
                return lost;
            }
        };

        assertSays(LockLostException.class, "by the stub", stub.acquire("k")::close);
        assertSays(LockException.class, "stub has no server", () -> stub.holders("k"));
        assertEquals(1, new Holder("anna", "", null, null, 1, Duration.ZERO, Duration.ZERO, true).permits());
    }

    @Test
    void theTestAnswersGuardedCommands() throws Exception {
        try (var locks = new InMemoryLocks();
                Lease lease = locks.acquire("k")) {
            assertSays(LockException.class, "onGuarded", () -> lease.guarded("GET", "a"));

            locks.onGuarded(command -> String.join(" ", command));
            assertEquals("GET a", lease.guarded("GET", "a"));
        }
    }

    @Test
    void aMockClientIsPointedToTheDouble() {
        for (Class<?> type :
                List.of(io.lettuce.core.RedisClient.class, redis.clients.jedis.util.Pool.class, Runnable.class)) {
            assertSays(IllegalArgumentException.class, "InMemoryLocks", () -> Locks.of(mock(type)));
        }
    }

    @Test
    void theAdaptersCanBeMadeBeforeAMockIsStubbed() {
        Locks locks = mock(Locks.class);
        var provider = new ServerLockProvider(locks);
        var registry = new ServerLockRegistry(locks, "orders");

        when(locks.options()).thenReturn(LockOptions.defaults());
        when(locks.acquireUninterruptibly(any(), any())).thenThrow(new LockNotGrantedException("k"));
        assertFalse(provider.lock(SpringTest.job(0)).isPresent());
        assertFalse(registry.obtain("42").tryLock());
    }
}
