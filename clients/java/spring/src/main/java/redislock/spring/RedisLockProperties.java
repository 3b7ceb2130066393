package redislock.spring;

import java.time.Duration;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import redislock.LockOptions;
import redislock.Locks;

/**
 * The properties {@code redislock.*}. The server and the login are those of {@code spring.data.redis.*}. Editors
 * read their descriptions from META-INF/spring-configuration-metadata.json.
 *
 * @param ttl the default length of a lease
 * @param waitFor the default limit on a wait
 * @param retryFor how long a call waits for a server that fails
 * @param maxHold the default limit on renewals
 * @param label the default label
 * @param healthGrace how long a transient error may last before the health is DOWN
 * @param registry for Spring Integration
 * @param shedlock for ShedLock
 */
@ConfigurationProperties("redislock")
record RedisLockProperties(
        @Nullable Duration ttl,
        @Nullable Duration waitFor,
        @Nullable Duration retryFor,
        @Nullable Duration maxHold,
        @Nullable String label,
        @DefaultValue("60s") Duration healthGrace,
        @DefaultValue Registry registry,
        @DefaultValue ShedLock shedlock) {
    RedisLockProperties {
        if (healthGrace.isNegative()) {
            throw new IllegalArgumentException("redislock.health-grace must not be negative, but is " + healthGrace);
        }
    }

    LockOptions options() {
        LockOptions options = LockOptions.defaults();
        if (ttl != null) {
            options = options.ttl(ttl);
        }
        if (waitFor != null) {
            options = options.waitFor(waitFor);
        }
        if (retryFor != null) {
            options = options.retryFor(retryFor);
        }
        if (maxHold != null) {
            options = options.maxHold(maxHold);
        }
        if (label != null) {
            options = options.label(label);
        }
        return options;
    }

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
