package redislock.spring;

import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.util.ClassUtils;

/**
 * The connection factory that Spring Boot would have made, had Redisson's starter not put its own in that place. Boot's
 * auto-configuration makes it in a private context. So it has the connection details, SSL bundle and customizers of any
 * version of Boot, and the application sees no second factory.
 */
final class BootFactory {
    private static final String BOOT_3 = "org.springframework.boot.autoconfigure.data.redis.";
    private static final String BOOT_4 = "org.springframework.boot.data.redis.autoconfigure.";

    private final ConfigurableApplicationContext application;

    private BootFactory(ConfigurableApplicationContext application) {
        this.application = application;
    }

    static boolean replaces(RedisConnectionFactory factory) {
        return Stream.<Class<?>>iterate(factory.getClass(), Objects::nonNull, Class::getSuperclass)
                .anyMatch(type -> type.getName().startsWith("org.redisson."));
    }

    static PrivateClient clientFor(ConfigurableApplicationContext application) {
        AnnotationConfigApplicationContext context = new BootFactory(application).start();
        try {
            return new PrivateClient(context.getBean(RedisConnectionFactory.class), context::close);
        } catch (RuntimeException error) {
            context.close();
            throw error;
        }
    }

    private AnnotationConfigApplicationContext start() {
        if (present("io.lettuce.core.RedisClient", "redis.clients.jedis.Jedis").isEmpty()) {
            throw new IllegalStateException("redislock needs Lettuce or Jedis, which Redisson's starter leaves out:"
                    + " add the dependency io.lettuce:lettuce-core");
        }

        Map<String, Object> details = beans(BOOT_3 + "RedisConnectionDetails", BOOT_4 + "DataRedisConnectionDetails");
        requireAddress(details.values());

        var context = new AnnotationConfigApplicationContext();
        context.setClassLoader(application.getClassLoader());
        context.setEnvironment(application.getEnvironment());
        details.forEach(context.getBeanFactory()::registerSingleton);
        settings().forEach(context.getBeanFactory()::registerSingleton);
        present(BOOT_3 + "RedisAutoConfiguration", BOOT_4 + "DataRedisAutoConfiguration")
                .forEach(context::register);
        context.refresh();
        return context;
    }

    /** Redisson may have its address from elsewhere. Boot's default, localhost, would then exclude no other machine. */
    private void requireAddress(Collection<Object> details) {
        boolean hasOwnDetails = details.stream()
                .anyMatch(bean -> !bean.getClass().getSimpleName().startsWith("Properties"));

        Binder properties = Binder.get(application.getEnvironment());
        boolean hasAddress = Stream.of("host", "port", "url", "sentinel.nodes", "cluster.nodes", "masterreplica.nodes")
                .anyMatch(name -> properties
                        .bind("spring.data.redis." + name, Bindable.listOf(String.class))
                        .isBound());

        if (!hasOwnDetails && !hasAddress) {
            throw new IllegalStateException("redislock does not read Redisson's configuration: name the server in"
                    + " spring.data.redis.host, url, sentinel or cluster");
        }
    }

    private Map<String, Object> settings() {
        Map<String, Object> settings = beans("org.springframework.boot.ssl.SslBundles");
        for (String customized : List.of(
                "ClientResources", "LettuceClientOptions", "LettuceClientConfiguration", "JedisClientConfiguration")) {
            String type = customized + "BuilderCustomizer";
            settings.putAll(beans(BOOT_3 + type, BOOT_4 + type));
        }
        return settings;
    }

    private Map<String, Object> beans(String... types) {
        var beans = new LinkedHashMap<String, Object>();
        present(types).forEach(type -> beans.putAll(application.getBeansOfType(type)));
        return beans;
    }

    private List<Class<?>> present(String... names) {
        ClassLoader loader = application.getClassLoader();
        return Stream.of(names)
                .filter(name -> ClassUtils.isPresent(name, loader))
                .<Class<?>>map(name -> ClassUtils.resolveClassName(name, loader))
                .toList();
    }
}
