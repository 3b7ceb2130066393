package redislock.spring;

import io.micrometer.core.instrument.binder.MeterBinder;
import java.util.List;
import java.util.concurrent.Executor;
import java.util.function.Supplier;
import net.javacrumbs.shedlock.core.LockProvider;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Lazy;
import org.springframework.core.env.Environment;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.scheduling.TaskScheduler;
import org.springframework.util.ClassUtils;
import redislock.LockListener;
import redislock.LockOptions;
import redislock.Locks;
import redislock.testing.InMemoryLocks;

/**
 * Gives a Spring Boot application the bean {@link Locks} for the server of {@code spring.data.redis.*}, a provider for
 * ShedLock, a registry for Spring Integration, and meters. Each is left out if the application has its own.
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

    /** {@code @EnableSchedulerLock} defines a bean of this type. */
    private static final String SHEDLOCK_IN_USE = "net.javacrumbs.shedlock.spring.ExtendedLockConfigurationExtractor";

    RedisLockAutoConfiguration() {}

    /**
     * An executor waits for its last jobs when it is destroyed, and those jobs still renew and release locks. Spring
     * destroys a bean's dependents first, so this declares each executor to be one.
     */
    @Bean
    SmartInitializingSingleton redislockShutdownOrder(ConfigurableListableBeanFactory beans) {
        return () -> {
            for (String locks : beans.getBeanNamesForType(Locks.class, false, false)) {
                destroyAfterExecutors(beans, locks);
            }
        };
    }

    private static void destroyAfterExecutors(ConfigurableListableBeanFactory beans, String bean) {
        for (Class<?> type : List.of(Executor.class, TaskScheduler.class)) {
            for (String executor : beans.getBeanNamesForType(type, false, false)) {
                beans.registerDependentBean(bean, executor);
            }
        }
    }

    /** Gives the properties to a test's {@link InMemoryLocks}, before any other bean can read its options. */
    @Bean
    static BeanPostProcessor redislockInMemoryOptions(ConfigurableListableBeanFactory beans, Environment environment) {
        var processor = new BeanPostProcessor() {
            @Override
            public Object postProcessBeforeInitialization(Object bean, String name) {
                if (bean instanceof InMemoryLocks memory) {
                    var properties = Binder.get(environment).bindOrCreate("redislock", RedisLockProperties.class);
                    memory.inheritOptions(properties.options());
                }
                return bean;
            }
        };

        // @TestBean registers a finished object, which Spring passes to no post-processor.
        for (String name : beans.getSingletonNames()) {
            processor.postProcessBeforeInitialization(beans.getSingleton(name), name);
        }
        return processor;
    }

    /** The beans are lazy, so an application that asks for none of them is not affected. */
    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(RedisConnectionFactory.class)
    @ConditionalOnSingleCandidate(RedisConnectionFactory.class)
    @ConditionalOnMissingBean(Locks.class)
    static class Connection {
        @Bean
        @Lazy
        PrivateClient redislockClient(RedisConnectionFactory factory, ConfigurableApplicationContext application) {
            return BootFactory.replaces(factory)
                    ? BootFactory.clientFor(application)
                    : new PrivateClient(factory, () -> {});
        }

        @Bean
        @Lazy
        Locks redislockLocks(
                PrivateClient connection,
                RedisLockProperties properties,
                ObjectProvider<LockListener> listeners,
                ObjectProvider<ListenerDecorator> meters) {
            LockListener listener = listeners.getIfAvailable();
            for (ListenerDecorator decorator : meters) {
                listener = decorator.decorate(listener != null ? listener : new LockListener() {});
            }

            LockOptions options = properties.options();
            Supplier<Object> clients = connection::client;
            return Locks.of(clients, listener == null ? options : options.listener(listener));
        }
    }

    /** Adds the meters to the application's listener, without naming a class that needs Micrometer. */
    interface ListenerDecorator {
        LockListener decorate(LockListener listener);
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterBinder.class)
    static class Micrometer {
        @Bean
        @ConditionalOnMissingBean
        LockMetrics redislockMetrics() {
            return new LockMetrics();
        }

        @Bean
        ListenerDecorator redislockMetricsListener(LockMetrics metrics) {
            return metrics::listenerBefore;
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

        /** ShedLock asks for its provider only at the first job, but unusable settings must fail at start-up. */
        @Bean
        SmartInitializingSingleton redislockProviderCheck(ConfigurableListableBeanFactory beans) {
            return () -> {
                if (ClassUtils.isPresent(SHEDLOCK_IN_USE, beans.getBeanClassLoader())) {
                    Class<?> marker = ClassUtils.resolveClassName(SHEDLOCK_IN_USE, beans.getBeanClassLoader());
                    if (beans.getBeanNamesForType(marker, false, false).length > 0) {
                        beans.getBean("redislockProvider");
                    }
                }
                destroyAfterExecutors(beans, "redislockProvider");
            };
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
