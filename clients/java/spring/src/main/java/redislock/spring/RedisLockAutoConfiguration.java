package redislock.spring;

import java.util.List;
import java.util.concurrent.Executor;
import net.javacrumbs.shedlock.core.LockProvider;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Lazy;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.scheduling.TaskScheduler;
import redislock.LockListener;
import redislock.LockOptions;
import redislock.Locks;

/**
 * Gives a Spring Boot application the bean {@link Locks} for the server of {@code spring.data.redis.*}, a provider for
 * ShedLock, and a registry for Spring Integration. Each is left out if the application has its own.
 */
@AutoConfiguration(
        afterName = {
            "org.springframework.boot.autoconfigure.data.redis.RedisAutoConfiguration",
            "org.springframework.boot.data.redis.autoconfigure.DataRedisAutoConfiguration"
        })
@EnableConfigurationProperties(RedisLockProperties.class)
public final class RedisLockAutoConfiguration {
    private static final String INTEGRATION = "org.springframework.integration.support.locks.LockRegistry";
    private static final String INTEGRATION_7 = "org.springframework.integration.support.locks.DistributedLock";

    RedisLockAutoConfiguration() {}

    /**
     * An executor waits for its last jobs when it is destroyed, and those jobs still renew and release locks. Spring
     * destroys a bean's dependents first, so this declares each executor to be one.
     */
    @Bean
    SmartInitializingSingleton redislockShutdownOrder(ConfigurableListableBeanFactory beans) {
        return () -> {
            for (String locks : beans.getBeanNamesForType(Locks.class, false, false)) {
                for (Class<?> type : List.of(Executor.class, TaskScheduler.class)) {
                    for (String executor : beans.getBeanNamesForType(type, false, false)) {
                        beans.registerDependentBean(locks, executor);
                    }
                }
            }
        };
    }

    /** The beans are lazy, so an application that asks for none of them is not affected. */
    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(RedisConnectionFactory.class)
    @ConditionalOnSingleCandidate(RedisConnectionFactory.class)
    @ConditionalOnMissingBean(Locks.class)
    static class Connection {
        @Bean
        @Lazy
        PrivateClient redislockClient(RedisConnectionFactory factory) {
            return new PrivateClient(factory);
        }

        @Bean
        @Lazy
        Locks redislockLocks(
                PrivateClient connection, RedisLockProperties properties, ObjectProvider<LockListener> listeners) {
            LockOptions options = LockOptions.defaults();
            if (properties.ttl() != null) {
                options = options.ttl(properties.ttl());
            }
            if (properties.waitFor() != null) {
                options = options.waitFor(properties.waitFor());
            }
            if (properties.maxHold() != null) {
                options = options.maxHold(properties.maxHold());
            }

            LockListener listener = listeners.getIfAvailable();
            return Locks.of(connection.client, listener == null ? options : options.listener(listener));
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(LockProvider.class)
    @ConditionalOnMissingBean(LockProvider.class)
    static class ShedLock {
        @Bean
        @Lazy
        ServerLockProvider redislockProvider(Locks locks, RedisLockProperties properties) {
            var settings = properties.shedlock();
            return new ServerLockProvider(locks, settings.environment(), settings.keyPrefix());
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = INTEGRATION_7)
    @ConditionalOnProperty("redislock.registry.key")
    @ConditionalOnMissingBean(LockRegistry.class)
    static class Integration7 {
        @Bean
        ServerLockRegistry redislockRegistry(Locks locks, RedisLockProperties properties) {
            return new ServerLockRegistry(properties.registry().locksOn(locks));
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = INTEGRATION)
    @ConditionalOnMissingClass(INTEGRATION_7)
    @ConditionalOnProperty("redislock.registry.key")
    @ConditionalOnMissingBean(LockRegistry.class)
    static class Integration6 {
        @Bean
        ServerLockRegistry6 redislockRegistry(Locks locks, RedisLockProperties properties) {
            return new ServerLockRegistry6(properties.registry().locksOn(locks));
        }
    }
}
