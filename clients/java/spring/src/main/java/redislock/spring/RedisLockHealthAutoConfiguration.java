package redislock.spring;

import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.springframework.beans.factory.BeanCreationException;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import redislock.LockHealth;
import redislock.Locks;

/**
 * Adds the health indicator {@code redislock}. It is down if locks fail for a lasting cause. A transient one shows
 * only in the details, so that a failover restarts no application.
 *
 * <p>Spring Boot 3 and 4 have the same classes in different packages, so each has its configuration.
 */
@AutoConfiguration(after = RedisLockAutoConfiguration.class)
@ConditionalOnBean(Locks.class)
@ConditionalOnMissingBean(name = "redislockHealthIndicator")
@EnableConfigurationProperties(RedisLockProperties.class)
public final class RedisLockHealthAutoConfiguration {
    RedisLockHealthAutoConfiguration() {}

    private record Report(String status, Map<String, Object> details) {}

    private static Report check(ObjectProvider<Locks> beans, RedisLockProperties properties) {
        List<Locks> all;
        try {
            all = beans.stream().toList();
        } catch (BeanCreationException error) {
            // The application has started without the lazy bean, so it has taken no lock.
            return new Report(
                    "UNKNOWN", Map.of("error", error.getMostSpecificCause().toString()));
        }

        return all.stream()
                .map(locks -> locks.health(properties.healthGrace()))
                .filter(health -> health != null && health.error() != null)
                .max(Comparator.comparing(LockHealth::lasting))
                .map(RedisLockHealthAutoConfiguration::describe)
                .orElse(new Report("UP", Map.of()));
    }

    private static Report describe(LockHealth health) {
        var details = new LinkedHashMap<String, Object>();
        details.put("error", health.error().toString());
        details.put("code", health.error().code());
        details.put("failingForSeconds", health.failingFor().toSeconds());
        return new Report(health.lasting() ? "DOWN" : "UP", details);
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.boot.health.contributor.HealthIndicator")
    @org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator("redislock")
    static class Boot4 {
        @Bean
        org.springframework.boot.health.contributor.HealthIndicator redislockHealthIndicator(
                ObjectProvider<Locks> locks, RedisLockProperties properties) {
            return new org.springframework.boot.health.contributor.AbstractHealthIndicator("Locks don't work") {
                @Override
                protected void doHealthCheck(org.springframework.boot.health.contributor.Health.Builder health) {
                    Report report = check(locks, properties);
                    health.status(report.status()).withDetails(report.details());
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
        org.springframework.boot.actuate.health.HealthIndicator redislockHealthIndicator(
                ObjectProvider<Locks> locks, RedisLockProperties properties) {
            return new org.springframework.boot.actuate.health.AbstractHealthIndicator("Locks don't work") {
                @Override
                protected void doHealthCheck(org.springframework.boot.actuate.health.Health.Builder health) {
                    Report report = check(locks, properties);
                    health.status(report.status()).withDetails(report.details());
                }
            };
        }
    }
}
