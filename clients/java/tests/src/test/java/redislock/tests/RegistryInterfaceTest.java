package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.isFreeForOthers;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.integration.support.locks.ExpirableLockRegistry;
import org.springframework.integration.support.locks.RenewableLockRegistry;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;
import redislock.Locks;
import redislock.spring.ServerLockRegistry;
import redislock.spring.ServerLockRegistry6;

/** What each method does, in the registries for Spring Integration 6 and 7. */
@ParameterizedClass
@ValueSource(ints = {6, 7})
class RegistryInterfaceTest extends Fixture {
    private static final String KEY = "lock:order:42";
    private static final Duration EXPIRE_AFTER = Duration.ofMinutes(20);

    private final int version;
    private final RenewableLockRegistry<?> registry;

    RegistryInterfaceTest(int version) {
        super(Library.LETTUCE);
        this.version = version;
        this.registry = registry(locks, EXPIRE_AFTER);
    }

    private RenewableLockRegistry<?> registry(Locks source, Duration expireAfter) {
        if (version == 6) {
            return new ServerLockRegistry6(source, "lock:order", expireAfter.toMillis());
        }
        return new ServerLockRegistry(source, "lock:order", expireAfter.toMillis());
    }

    @Test
    void renewLockSetsTheGivenTtlOrThatOfTheRegistry() {
        registry.obtain("42").lock();
        server.assertTtl(KEY, EXPIRE_AFTER);

        registry.renewLock("42", Duration.ofMinutes(10));
        server.assertTtl(KEY, Duration.ofMinutes(10));

        registry.renewLock("42");
        server.assertTtl(KEY, EXPIRE_AFTER);
    }

    @Test
    void onlyARegistryWithASchedulerRenews() throws Exception {
        var renewing = registry(locks, Duration.ofSeconds(4));
        renewing.setRenewalTaskScheduler(new ThreadPoolTaskScheduler());
        renewing.obtain("renewed").lock();
        registry(locks, Duration.ofSeconds(4)).obtain("42").lock();

        until(() -> !server.has(KEY));

        assertTrue(server.has("lock:order:renewed"));
    }

    @Test
    void expiringUnusedLocksLeavesAHeldOneAlone() {
        Lock order = registry.obtain("42");
        order.lock();

        ((ExpirableLockRegistry<?>) registry).expireUnusedOlderThan(0);

        assertTrue(server.has(KEY));
        order.unlock();
        assertFalse(server.has(KEY));
    }

    @Test
    void locksAreEqualIfTheyHaveTheSameRegistryAndKey() {
        Lock order = registry.obtain("42");

        assertEquals(order, registry.obtain("42"));
        assertEquals(order.hashCode(), registry.obtain("42").hashCode());
        assertNotEquals(order, registry.obtain("43"));
        assertNotEquals(order, registry(locks, EXPIRE_AFTER).obtain("42"));
    }

    @Test
    void theDefaultOptionsNeitherShareALockNorEndIt() throws Exception {
        var defaults = Support.LONG.shared(true).maxHold(Duration.ofMillis(1));
        Locks unusual = keep(Locks.of(keep(library.client(server.url())), defaults));
        Lock order = registry(unusual, EXPIRE_AFTER).obtain("42");

        order.lock();
        assertFalse(isFreeForOthers(order));

        order.unlock();
        assertTrue(isFreeForOthers(order));
    }
}
