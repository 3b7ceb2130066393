package redislock.spring;

import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import redislock.Locks;

/**
 * Adds the health indicator {@code redislock}. It is down if a primary does not answer or lacks the module. Spring Boot
 * 3 and 4 have the same classes in different packages, so each has its configuration.
 */
@AutoConfiguration(after = RedisLockAutoConfiguration.class)
@ConditionalOnBean(Locks.class)
@ConditionalOnMissingBean(name = "redislockHealthIndicator")
public final class RedisLockHealthAutoConfiguration {
    RedisLockHealthAutoConfiguration() {}

    private static void ping(ObjectProvider<Locks> locks) {
        locks.forEach(Locks::ping);
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.boot.health.contributor.HealthIndicator")
    @org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator("redislock")
    static class Boot4 {
        @Bean
        org.springframework.boot.health.contributor.HealthIndicator redislockHealthIndicator(
                ObjectProvider<Locks> locks) {
            return new org.springframework.boot.health.contributor.AbstractHealthIndicator("Locks don't work") {
                @Override
                protected void doHealthCheck(org.springframework.boot.health.contributor.Health.Builder health) {
                    ping(locks);
                    health.up();
                }
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(
            name = {
                "org.springframework.boot.actuate.health.HealthIndicator",
                "org.springframework.boot.actuate.autoconfigure.health.ConditionalOnEnabledHealthIndicator"
            })
    @org.springframework.boot.actuate.autoconfigure.health.ConditionalOnEnabledHealthIndicator("redislock")
    static class Boot3 {
        @Bean
        org.springframework.boot.actuate.health.HealthIndicator redislockHealthIndicator(ObjectProvider<Locks> locks) {
            return new org.springframework.boot.actuate.health.AbstractHealthIndicator("Locks don't work") {
                @Override
                protected void doHealthCheck(org.springframework.boot.actuate.health.Health.Builder health) {
                    ping(locks);
                    health.up();
                }
            };
        }
    }
}
