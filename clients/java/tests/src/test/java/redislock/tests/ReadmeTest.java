package redislock.tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import redislock.Locks;
import redislock.spring.ServerLockProvider;
import redislock.spring.ServerLockRegistry;

class ReadmeTest {
    private static final String CLASSPATH = System.getProperty("java.class.path");

    @AutoClose
    private final Server server = new Server(Server.MODULE);

    @TempDir
    private Path folder;

    @ParameterizedTest
    @EnumSource(Library.class)
    void theProgramRunsWithOneLibraryAlone(Library library) throws Exception {
        String program = block("class Ship").replace("6379", "" + server.port);
        String jars = "lettuce|netty|react";
        if (library == Library.JEDIS) {
            program = program.replace("io.lettuce.core", "redis.clients.jedis");
            jars = "jedis|commons-pool|gson|json";
        }
        var needed = Pattern.compile("/(redislock-client|slf4j|redis-authx|" + jars + ")[^/]*jar$")
                .asPredicate();
        String classpath =
                String.join(":", Stream.of(CLASSPATH.split(":")).filter(needed).toList()) + ":" + folder;
        if (library == Library.LETTUCE && System.getenv("README_CLASSPATH") != null) {
            // installed.sh has let Maven resolve the README's dependency.
            classpath = System.getenv("README_CLASSPATH") + ":" + folder;
        }

        compile("Ship", program, classpath);
        String java = System.getProperty("java.home") + "/bin/java";
        var command = new ProcessBuilder(java, "-XX:TieredStopAtLevel=1", "-cp", classpath, "Ship");
        var process = command.redirectErrorStream(true).start();
        String output = new String(process.getInputStream().readAllBytes(), UTF_8);
        assertEquals(0, process.waitFor(), output);
        assertTrue(output.matches("(?s).*packing\nshipping with the token \\d+\n"), output);
        assertFalse(server.has("orders:42"));
    }

    @Test
    void theSnippetsWork() throws Exception {
        String code = """
                import static org.junit.jupiter.api.Assertions.assertThrows;
                import redislock.testing.InMemoryLocks;
                import reactor.core.publisher.Mono;
                import redislock.*;
                public class Snippets {
                    public static int shipped;
                    static Mono<Integer> ship(long fence) { return Mono.just(++shipped); }
                    public static int run(Locks locks) throws Exception {
                        %s
                        return %s.block();
                    }
                }""".formatted(block("new InMemoryLocks"), block("Mono.fromFuture"));
        compile("Snippets", code, CLASSPATH);

        try (var loader = new URLClassLoader(new URL[] {folder.toUri().toURL()});
                var client = io.lettuce.core.RedisClient.create(Library.NETTY, server.url());
                var locks = Locks.of(client)) {
            assertEquals(
                    1,
                    loader.loadClass("Snippets").getMethod("run", Locks.class).invoke(null, locks));
        }
        assertEquals(0L, server.call("DBSIZE"));
    }

    @Test
    void theSentinelExampleFindsItsPrimary() throws Exception {
        try (var primary = new Server(Server.MODULE, "requirepass a-long-password");
                var sentinel = new Server(
                        "requirepass a-sentinel-password",
                        "sentinel monitor locks 127.0.0.1 " + primary.port + " 1",
                        "sentinel auth-pass locks a-long-password");
                var loader = new URLClassLoader(new URL[] {folder.toUri().toURL()})) {
            String example = block("redis-sentinel:").replaceAll("[\\d.]+:26379", "127.0.0.1:" + sentinel.port);
            compile("Failovers", """
                    import io.lettuce.core.*;
                    import redislock.*;
                    public class Failovers { public static Locks make() { %s return locks; } }
                    """.formatted(example), CLASSPATH);

            try (var locks = (Locks)
                            loader.loadClass("Failovers").getMethod("make").invoke(null);
                    var lease = locks.acquire("k")) {
                assertEquals(lease.owner(), locks.holders("k").get(0).owner());
            }
        }
    }

    @Test
    void theBeansWork() throws Exception {
        compile("Beans", """
                import org.springframework.context.annotation.*;
                import org.springframework.data.redis.connection.lettuce.*;
                import redislock.*;
                import redislock.spring.*;
                public class Beans { %s }""".formatted(block("@Bean")), CLASSPATH);
        try (var loader = new URLClassLoader(new URL[] {folder.toUri().toURL()});
                var spring = new AnnotationConfigApplicationContext()) {
            var factory = new LettuceConnectionFactory("127.0.0.1", server.port);
            spring.registerBean(LettuceConnectionFactory.class, () -> factory);
            spring.register(loader.loadClass("Beans"));
            spring.refresh();
            spring.getBean(ServerLockRegistry.class).obtain("42").lock();
            spring.getBean(ServerLockProvider.class).lock(SpringTest.job(0));
            assertTrue(server.has("orders:42") && server.has(SpringTest.JOB));
        }
    }

    private static String block(String words) throws IOException {
        String[] parts = Files.readString(Path.of("README.md")).split("```\\w*");
        return Stream.of(parts).filter(part -> part.contains(words)).findFirst().orElseThrow();
    }

    private void compile(String name, String code, String classpath) throws IOException {
        String file = Files.writeString(folder.resolve(name + ".java"), code).toString();
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, "-cp", classpath, file));
    }
}
