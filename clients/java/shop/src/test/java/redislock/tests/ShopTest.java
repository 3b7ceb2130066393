package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.isFreeForOthers;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.Lifecycle;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.LockRegistry;
import redislock.Lease;
import redislock.LockListener;
import redislock.Locks;
import shop.Reports.Report;
import shop.Shipping;

@SuppressWarnings({"rawtypes", "unchecked"}) // LockRegistry has no type parameter in Spring Integration 6
class ShopTest extends ShopFixture {
    @ParameterizedTest
    @ValueSource(strings = {"lettuce", "jedis", "hand-made"})
    void locksWorkUntilTheLastJobHasEnded(String client) throws Exception {
        var started = new CompletableFuture<Void>();
        var finished = new CompletableFuture<Void>();
        addBean(Report.class, () -> {
            started.complete(null);
            finished.join();
        });
        if (client.equals("hand-made")) {
            shop.sources(HandMadeLocks.class);
        }

        var context = run("spring.data.redis.client-type=" + (client.equals("jedis") ? "jedis" : "lettuce"));
        Locks locks = context.getBean(Locks.class);
        Lease lease = locks.acquire("renewed", locks.options().ttl(Duration.ofSeconds(6)));
        started.get(1, TimeUnit.MINUTES);
        assertTrue(server.has(JOB));

        var factory = (Lifecycle) context.getBean(RedisConnectionFactory.class);
        var shutdown = start(() -> {
            context.close();
            return true;
        });
        try {
            until(() -> !factory.isRunning());
            server.call("CONFIG RESETSTAT");
            until(() -> server.says("INFO commandstats", "lock.renew") || !lease.isHeld());
            lease.close();
        } finally {
            finished.complete(null);
        }

        assertTrue(shutdown.result().get());
        assertEquals(0L, server.call("DBSIZE"));
        until(() -> server.says("INFO clients", "connected_clients:1\r"));
    }

    @Test
    void runsWithoutTheOptionalLibraries() throws Exception {
        String classpath = Stream.of(System.getProperty("java.class.path").split(":"))
                .filter(entry ->
                        !entry.matches(".*/(jedis|kotlin|(lock4j-)?redisson|spring-integration|test-classes)[^/]*"))
                .filter(entry -> !entry.matches(".*/[^/]*(actuator|health|micrometer-(core|jakarta|metrics))[^/]*"))
                .collect(Collectors.joining(":"));
        var command = new ProcessBuilder(
                System.getProperty("java.home") + "/bin/java",
                "-XX:TieredStopAtLevel=1",
                "-cp",
                classpath,
                "shop.Shop",
                "--spring.data.redis.host=127.0.0.1",
                "--spring.data.redis.port=" + server.port);

        Process process = command.inheritIO().start();
        try {
            until(() -> server.says("INFO commandstats", "lock.release"));
        } finally {
            process.destroyForcibly().waitFor();
        }
    }

    @Test
    void thePropertiesAndTheListenerCount() throws Exception {
        server.call("ACL SETUSER anna on >secret ~* +@all");
        server.call("ACL SETUSER default -lock.reenter");
        var heard = new CompletableFuture<Void>();
        addBean(LockListener.class, new LockListener() {
            @Override
            public void granted(String name, Duration waited) {
                if (name.equals("k")) {
                    heard.complete(null);
                }
            }
        });

        try (var context = run(
                "spring.data.redis.username=anna",
                "spring.data.redis.password=secret",
                "spring.data.redis.database=3",
                "redislock.label=the shop",
                "redislock.ttl=2h")) {
            Lease lease = context.getBean(Locks.class).acquire("k");
            assertTrue(lease.remaining().toMinutes() > 60);
            assertTrue(server.says("INFO keyspace", "db3:"));
            assertFalse(server.has("k"));
            assertTrue(lease.owner().endsWith(" the shop"));
            heard.get();
        }
    }

    @Test
    void theRegistryLocksAndElectsALeader() throws Exception {
        try (var context = run("redislock.registry.expire-after=1h", "redislock.registry.renew=true")) {
            LockRegistry registry = context.getBean(LockRegistry.class);
            Lock order = registry.obtain("42");
            order.lock();
            assertTrue(server.ttl("orders:42") > 60_000);
            assertFalse(isFreeForOthers(order));
            order.unlock();

            var initiator = new LockRegistryLeaderInitiator(registry);
            initiator.start();
            until(initiator.getContext()::isLeader);
            server.call("FLUSHALL");
            until(() -> server.has("orders:leader"));

            initiator.stop();
            until(() -> !server.has("orders:leader"));
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"lettuce", "jedis"})
    void findsItsServerInACluster(String client) throws Exception {
        try (var node = new Server(Server.MODULE, "cluster-enabled yes", "cluster-announce-ip 127.0.0.1")) {
            var slots = IntStream.range(0, 16_384).mapToObj(Integer::toString);
            node.call("CLUSTER ADDSLOTS " + slots.collect(Collectors.joining(" ")));
            until(() -> node.says("CLUSTER INFO", "cluster_state:ok"));

            try (var context = run(
                    "spring.data.redis.client-type=" + client,
                    "spring.data.redis.cluster.nodes=127.0.0.1:" + node.port)) {
                context.getBean(Shipping.class).ship("42", fence -> assertTrue(node.has("shipping:42")));
            }
        }
    }
}
