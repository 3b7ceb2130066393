package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.SpringTest.JOB;
import static redislock.tests.SpringTest.job;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.start;

import java.util.concurrent.locks.Lock;
import net.javacrumbs.shedlock.provider.redis.spring.RedisLockProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.redisson.Redisson;
import org.redisson.client.RedisException;
import org.redisson.config.Config;
import org.redisson.config.NameMapper;
import org.springframework.dao.CannotAcquireLockException;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.integration.redis.util.RedisLockRegistry;
import redislock.spring.ServerLockProvider;
import redislock.spring.ServerLockRegistry;

/** What docs/migrating.md says of the Java locks, with the real libraries. */
class ChangeoverTest extends Fixture {
    ChangeoverTest() {
        super(Library.LETTUCE);
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void redisson(boolean fair) throws Exception {
        var config = new Config().setNettyThreads(2);
        config.useSingleServer().setAddress(server.url()).setConnectionMinimumIdleSize(1).setTimeout(60_000);
        var redisson = Redisson.create(config);
        keep(redisson::shutdown);
        takeTurns(fair ? redisson.getFairLock("k") : redisson.getLock("k"), lock, "k", RedisException.class);
    }

    @Test
    void thePrefixOfANameMapperMustBeWrittenIntoTheKey() {
        var config = new Config().setNettyThreads(2).setNameMapper(new TenantPrefix());
        config.useSingleServer().setAddress(server.url()).setConnectionMinimumIdleSize(1).setTimeout(60_000);
        var redisson = Redisson.create(config);
        keep(redisson::shutdown);

        assertTrue(redisson.getLock("k").tryLock());

        assertTrue(locks.getLock("k").tryLock(), "without the prefix, both hold the lock");
        assertFalse(locks.getLock("tenant:k").tryLock());
    }

    private static final class TenantPrefix implements NameMapper {
        @Override
        public String map(String name) {
            return "tenant:" + name;
        }

        @Override
        public String unmap(String name) {
            return name.substring("tenant:".length());
        }
    }

    @Test
    void springIntegration() throws Exception {
        var old = new RedisLockRegistry(factory(), "orders").obtain("42");
        var ours = new ServerLockRegistry(locks, "orders").obtain("42");
        takeTurns(old, ours, "orders:42", CannotAcquireLockException.class);
    }

    private void takeTurns(Lock old, Lock ours, String key, Class<? extends Exception> error) throws Exception {
        old.lock();
        assertFalse(ours.tryLock());
        var successor = start(() -> {
            ours.lock();
            assertSays(error, "WRONGTYPE", old::lock);
            assertSays(error, "WRONGTYPE", old::tryLock);
            ours.unlock();
            return null;
        });
        server.awaitWaiters(key, 1);
        old.unlock();
        successor.result().get();
        assertTrue(old.tryLock());
        old.unlock();
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void shedLockNeedsSafeUpdate(boolean safe) {
        var old = new RedisLockProvider.Builder(factory()).environment("prod").safeUpdate(safe).build();
        var ours = new ServerLockProvider(locks, "prod");
        var late = old.lock(job(0)).orElseThrow();
        assertTrue(ours.lock(job(0)).isEmpty());
        server.call("PEXPIRE " + JOB + " 0");
        assertTrue(ours.lock(job(0)).isPresent());
        assertTrue(old.lock(job(0)).isEmpty());
        if (safe) assertSays(RuntimeException.class, "WRONGTYPE", late::unlock);
        else late.unlock();
        assertEquals(safe, server.has(JOB));
    }

    private LettuceConnectionFactory factory() {
        var factory = new LettuceConnectionFactory("127.0.0.1", server.port);
        factory.start();
        keep(factory::destroy);
        return factory;
    }
}
