package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static redislock.tests.Support.until;

import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.lang.reflect.Proxy;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.junit.jupiter.api.Test;
import redislock.Lease;
import redislock.LockException;
import redislock.LockListener;
import redislock.LockLostException;
import redislock.LockNotGrantedException;
import redislock.Locks;
import redislock.spring.LockMetrics;

/** The meters take no event away from the application's listener, or from another registry. */
class MetricsTest extends ShopFixture {
    @Test
    void theApplicationsListenerGetsEachEvent() throws Exception {
        Set<String> heard = ConcurrentHashMap.newKeySet();
        addBean(LockListener.class, listenerOfKey("k", heard));

        try (var context = run()) {
            Locks locks = context.getBean(Locks.class);
            locks.acquire("k").close();

            Lease broken = locks.acquire("k");
            assertThrows(LockNotGrantedException.class, () -> locks.acquire("k", Duration.ZERO));
            server.call("SET k data");
            assertThrows(LockLostException.class, broken::close);
            assertThrows(LockException.class, () -> locks.acquire("k"));

            server.call("DEL k");
            locks.acquire("k", locks.options().ttl(Duration.ofSeconds(1)).renew(false));

            until(() -> heard.equals(Set.of("granted", "released", "refused", "lost", "failed", "expired")));
        }
    }

    /** Collects the names of the events. The shop's job has another key. */
    private static LockListener listenerOfKey(String key, Set<String> heard) {
        var types = new Class<?>[] {LockListener.class};

        return (LockListener) Proxy.newProxyInstance(types[0].getClassLoader(), types, (proxy, method, arguments) -> {
            if (method.getDeclaringClass() == Object.class) {
                return method.invoke(key, arguments);
            }
            if (arguments[0].equals(key)) {
                heard.add(method.getName());
            }
            return null;
        });
    }

    @Test
    void eachBoundRegistryGetsTheEvents() {
        var metrics = new LockMetrics();
        List<MeterRegistry> registries = List.of(new SimpleMeterRegistry(), new SimpleMeterRegistry());
        registries.forEach(metrics::bindTo);

        metrics.listener().granted("k", Duration.ofSeconds(1));

        for (MeterRegistry registry : registries) {
            var granted = registry.get("redislock.wait").tag("outcome", "granted");
            assertEquals(1, granted.timer().count());
        }
    }
}
