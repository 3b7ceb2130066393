package redislock.tests;

import static redislock.tests.Support.assertSays;

import java.lang.reflect.InvocationTargetException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Path;
import java.util.ArrayList;
import org.junit.jupiter.api.Test;

/** A library that is known to fail is refused at once, not at the first lock. */
class OldLibraryTest {
    @Test
    void lettuce5() throws Exception {
        try (var loader = loaderWith("lettuce-core.jar");
                var server = new Server()) {
            Class<?> type = loader.loadClass("io.lettuce.core.RedisClient");
            Object client = type.getMethod("create", String.class).invoke(null, server.url());
            assertRefused(loader, client, "needs Lettuce 6.3");
            type.getMethod("shutdown").invoke(client);
        }
    }

    @Test
    void jedis3() throws Exception {
        try (var loader = loaderWith("jedis.jar");
                var server = new Server();
                var pool = (AutoCloseable) loader.loadClass("redis.clients.jedis.JedisPool")
                        .getConstructor(String.class, int.class)
                        .newInstance("127.0.0.1", server.port)) {
            assertRefused(loader, pool, "needs Jedis 5.0");
        }
    }

    private static void assertRefused(ClassLoader loader, Object client, String words) throws Exception {
        var factory = loader.loadClass("redislock.Locks").getMethod("of", Object.class);
        assertSays(InvocationTargetException.class, words, () -> factory.invoke(null, client));
    }

    /** The class path of the tests, with an old jar in place of Lettuce and Jedis. Maven has copied it. */
    private static URLClassLoader loaderWith(String jar) throws Exception {
        var urls = new ArrayList<URL>();
        urls.add(Path.of("../../target/clients-java/redislock-tests/too-old", jar)
                .toUri()
                .toURL());
        for (String entry : System.getProperty("java.class.path").split(":")) {
            if (!entry.matches(".*/(lettuce-core|jedis)-[^/]*jar")) {
                urls.add(Path.of(entry).toUri().toURL());
            }
        }
        return new URLClassLoader(urls.toArray(URL[]::new), ClassLoader.getPlatformClassLoader());
    }
}
