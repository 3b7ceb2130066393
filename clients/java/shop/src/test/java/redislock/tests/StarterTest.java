package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.until;

import com.baomidou.lock.exception.LockFailureException;
import io.lettuce.core.ClientOptions;
import io.micrometer.core.instrument.MeterRegistry;
import java.io.InputStreamReader;
import java.lang.reflect.Proxy;
import java.lang.reflect.RecordComponent;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.Locale;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.json.JSONObject;
import org.json.JSONTokener;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.BeansException;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.context.ApplicationContext;
import org.springframework.context.Lifecycle;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.RedisStaticMasterReplicaConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceClientConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.test.util.ReflectionTestUtils;
import redislock.Lease;
import redislock.LockException;
import redislock.LockLostException;
import redislock.LockNotGrantedException;
import redislock.Locks;
import redislock.spring.LockMetrics;
import shop.Refunds;
import shop.Shipping;

/** What the starter takes from the application, and what it gives to the application's other parts. */
class StarterTest extends ShopFixture {
    private static LockConfiguration job(String name, Duration atLeast) {
        return new LockConfiguration(Instant.now(), name, Duration.ofMinutes(10), atLeast);
    }

    /** Spring does not wait for a job on a virtual thread, so such a job unlocks after the context is closed. */
    @ParameterizedTest
    @ValueSource(strings = {"lettuce", "jedis"})
    void aJobThatOutlivesItsContextReleasesItsLock(String client) throws Exception {
        SimpleLock plain;
        SimpleLock keptForAMinute;
        try (var context = run("spring.data.redis.client-type=" + client)) {
            LockProvider provider = context.getBean(LockProvider.class);
            plain = provider.lock(job("plain", Duration.ZERO)).orElseThrow();
            keptForAMinute = provider.lock(job("kept", Duration.ofMinutes(1))).orElseThrow();
        }
        assertTrue(server.has("job-lock:prod:plain"));

        plain.unlock();
        keptForAMinute.unlock();

        assertFalse(server.has("job-lock:prod:plain"));
        assertTrue(server.ttl("job-lock:prod:kept") <= 60_000);
        until(() -> server.says("INFO clients", "connected_clients:1\r"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"lettuce", "jedis"})
    void followsALoginThatIsChangedOnTheFactory(String client) throws Exception {
        server.call("ACL SETUSER anna on >first ~* +@all");
        server.call("ACL SETUSER ben on >second ~* +@all");
        try (var context = run(
                "spring.data.redis.client-type=" + client,
                "spring.data.redis.username=anna",
                "spring.data.redis.password=first")) {
            Lease lease = context.getBean(Locks.class).acquire("k");

            Object factory = context.getBean(RedisConnectionFactory.class);
            RedisStandaloneConfiguration settings =
                    ReflectionTestUtils.invokeMethod(factory, "getStandaloneConfiguration");
            ((Lifecycle) factory).stop();
            settings.setUsername("ben");
            settings.setPassword("second");
            ((InitializingBean) factory).afterPropertiesSet();
            server.call("ACL SETUSER anna -@all");

            lease.renew();
            lease.close();
            assertFalse(server.has("k"));
        }
    }

    @Test
    void closesTheClientThatARestartOfTheFactoryHasReplaced() throws Exception {
        // Each client of Jedis keeps a connection of its own until it is closed.
        try (var context = run("spring.data.redis.client-type=jedis")) {
            Locks locks = context.getBean(Locks.class);
            locks.ping();

            var factory = (Lifecycle) context.getBean(RedisConnectionFactory.class);
            factory.stop();
            factory.start();
            locks.ping();
        }

        until(() -> server.says("INFO clients", "connected_clients:1\r"));
    }

    @Test
    void findsThePrimaryInAStaticListOfServers() throws Exception {
        try (var replica = new Server(Server.MODULE, "replicaof 127.0.0.1 " + server.port)) {
            // Spring Boot 4 makes this configuration from spring.data.redis.masterreplica.nodes.
            var group = new RedisStaticMasterReplicaConfiguration("127.0.0.1", replica.port);
            group.addNode("127.0.0.1", server.port);
            group.setDatabase(3);
            addBean(LettuceConnectionFactory.class, new LettuceConnectionFactory(group));

            try (var context = run()) {
                context.getBean(Shipping.class).ship("42", fence -> assertTrue(server.says("INFO keyspace", "db3:")));
            }
        }
    }

    @Test
    void theQueueLimitOfTheFactoryRefusesNoLockCommand() throws Exception {
        var smallQueue = ClientOptions.builder().requestQueueSize(16).build();
        var settings = LettuceClientConfiguration.builder().clientOptions(smallQueue);
        var address = new RedisStandaloneConfiguration("127.0.0.1", server.port);
        addBean(LettuceConnectionFactory.class, new LettuceConnectionFactory(address, settings.build()));

        try (var context = run()) {
            Locks locks = context.getBean(Locks.class);
            var leases = new ArrayList<Lease>();
            for (int i = 0; i < 100; i++) {
                leases.add(locks.acquire("k" + i, Support.LONG));
            }
            long lastClient = (Long) server.call("CLIENT ID");

            // All releases are under way at once.
            server.suspend();
            var releases = leases.stream().map(Lease::closeAsync).toList();
            server.resume();
            releases.forEach(CompletableFuture::join);

            assertEquals(lastClient + 1, server.call("CLIENT ID"), "the locks have opened another connection");
        }
    }

    @Test
    void refusesAnUnknownFactoryAtStartUpThoughOnlyShedLockUsesIt() {
        // Only the beans that the shop's jobs need are made, and ShedLock asks for its provider at the first job.
        shop.initializers(context -> context.addBeanFactoryPostProcessor(beans -> {
            for (String name : new String[] {"shipping", "leaseExecutor", "lockTemplate", "redislockRegistry"}) {
                beans.getBeanDefinition(name).setLazyInit(true);
            }
        }));
        Object unknown = Proxy.newProxyInstance(
                getClass().getClassLoader(),
                new Class<?>[] {RedisConnectionFactory.class},
                (proxy, method, arguments) -> method.invoke(this, arguments));
        addBean(RedisConnectionFactory.class, (RedisConnectionFactory) unknown);

        assertSays(BeansException.class, "factory of Lettuce or Jedis", () -> run("logging.level.root=off"));
    }

    /** Spring Boot 3 and 4 have the class Health in different packages. */
    static String health(ApplicationContext context) {
        Object health = ReflectionTestUtils.invokeMethod(context.getBean("redislockHealthIndicator"), "health");
        return health.toString();
    }

    @Test
    void isDownWithoutTheModule() throws Exception {
        try (var plain = new Server();
                var context = shop.run(
                        "--spring.data.redis.host=127.0.0.1",
                        "--spring.data.redis.port=" + plain.port,
                        "--logging.level.root=off")) {
            String health = health(context);
            assertTrue(health.startsWith("DOWN") && health.contains("lacks the redislock module"), health);
        }
    }

    @Test
    void isUpAndHasMetersAndServesLock4j() throws Exception {
        try (var context = run()) {
            assertTrue(health(context).startsWith("UP"));
            assertMeters(context.getBean(Locks.class), context.getBean(MeterRegistry.class));
            assertLock4j(context.getBean(Refunds.class), context.getBean(Locks.class));
            assertTroubleShows(context);
        }
    }

    private void assertTroubleShows(ApplicationContext context) throws Exception {
        server.call("CONFIG SET min-replicas-to-write 1");
        String passing = health(context);
        assertTrue(passing.startsWith("UP") && passing.contains("NOREPLICAS"), passing);
        server.call("CONFIG SET min-replicas-to-write 0");

        server.call("ACL SETUSER default -lock.reenter");
        assertThrows(LockException.class, context.getBean(Locks.class).getLock("k")::tryLock);
        String lasting = health(context);
        assertTrue(lasting.startsWith("DOWN") && lasting.contains("NOPERM"), lasting);
        until(() -> count(context.getBean(MeterRegistry.class), "wait", "failed") == 1);
    }

    @ParameterizedTest
    @ValueSource(strings = {"lettuce", "jedis"})
    void aShortTimeoutOfTheApplicationLimitsACall(String client) throws Exception {
        try (var context = run("spring.data.redis.client-type=" + client, "spring.data.redis.timeout=900ms")) {
            Locks locks = context.getBean(Locks.class);
            locks.acquire("k", Duration.ofMinutes(1));

            server.suspend();
            assertSays(LockException.class, "within 900 ms", locks.getLock("k")::isLocked);
            server.resume();
        }
    }

    private void assertMeters(Locks locks, MeterRegistry meters) throws Exception {
        Lease broken = locks.acquire("k");
        assertThrows(LockNotGrantedException.class, () -> locks.acquire("k", Duration.ZERO));
        server.call("LOCK.BREAK k");
        assertThrows(LockLostException.class, broken::close);
        locks.acquire("k").close();
        locks.acquire("k", locks.options().ttl(Duration.ofSeconds(1)).renew(false));

        until(() -> count(meters, "hold", "expired") == 1);
        assertEquals(1, count(meters, "hold", "lost"));
        assertEquals(1, count(meters, "wait", "refused"));

        // The shop's job has taken a lock, too.
        until(() -> count(meters, "wait", "granted") == 4 && count(meters, "hold", "released") == 2);
    }

    private static long count(MeterRegistry meters, String name, String outcome) {
        return meters.get("redislock." + name).tag("outcome", outcome).timer().count();
    }

    private void assertLock4j(Refunds refunds, Locks locks) throws Exception {
        String key = "lock4j:refund#42";
        var seen = new HashSet<Integer>();
        refunds.refund("42", () -> {
            refunds.refund("42", () -> seen.add(locks.holders(key).size()));
            seen.add(locks.holders(key).size());
        });
        assertEquals(Set.of(1), seen);
        assertFalse(server.has(key));

        try (Lease rival = locks.acquire(key)) {
            assertThrows(LockFailureException.class, () -> refunds.refund("42", rival::close));
        }
    }

    @Test
    void theMetadataDescribesEachProperty() throws Exception {
        var expected = new HashSet<>(Set.of("management.health.redislock.enabled"));
        addProperties("redislock", Class.forName("redislock.spring.RedisLockProperties"), expected);

        var described = new HashSet<String>();
        var jar = LockMetrics.class.getProtectionDomain().getCodeSource().getLocation();
        var file = new URI("jar:" + jar + "!/META-INF/spring-configuration-metadata.json").toURL();
        try (var text = new InputStreamReader(file.openStream(), StandardCharsets.UTF_8)) {
            for (Object property : new JSONObject(new JSONTokener(text)).getJSONArray("properties")) {
                described.add(((JSONObject) property).getString("name"));
            }
        }
        assertEquals(expected, described);
    }

    private static void addProperties(String prefix, Class<?> type, Set<String> names) {
        for (RecordComponent part : type.getRecordComponents()) {
            String name =
                    prefix + "." + part.getName().replaceAll("[A-Z]", "-$0").toLowerCase(Locale.ROOT);
            if (part.getType().isRecord()) {
                addProperties(name, part.getType(), names);
            } else {
                names.add(name);
            }
        }
    }
}
