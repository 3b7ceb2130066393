package redislock.spring;

import java.time.Duration;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import redislock.Locks;

/**
 * The properties {@code redislock.*}. The server and the login are those of {@code spring.data.redis.*}.
 *
 * @param ttl the default length of a lease
 * @param waitFor the default limit on a wait
 * @param maxHold the default limit on renewals
 * @param registry for Spring Integration
 * @param shedlock for ShedLock
 */
@ConfigurationProperties("redislock")
record RedisLockProperties(
        @Nullable Duration ttl,
        @Nullable Duration waitFor,
        @Nullable Duration maxHold,
        @DefaultValue Registry registry,
        @DefaultValue ShedLock shedlock) {
    record Registry(
            @Nullable String key, @DefaultValue("60s") Duration expireAfter, boolean renew) {
        ThreadLocks locksOn(Locks locks) {
            var threadLocks = new ThreadLocks(locks, key, expireAfter);
            if (renew) {
                threadLocks.switchRenewalsOn();
            }
            return threadLocks;
        }
    }

    record ShedLock(
            @DefaultValue("default") String environment,
            @DefaultValue("job-lock") String keyPrefix) {}
}
