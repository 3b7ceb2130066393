package redislock.tests;

import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Only Spring Boot's own class loader can see into its executable jar. installed.sh packs that jar. */
class PackedJarTest extends ShopFixture {
    @Test
    void callbacksAndEventLoopsFindTheApplicationsResources(@TempDir Path folder) throws Exception {
        String output = runJar(folder.resolve("output"));

        List<String> findings = output.lines()
                .filter(line -> line.startsWith("probe: "))
                .distinct()
                .toList();
        assertEquals(
                List.of("probe: callback finds the resource", "probe: event loop finds the resource"),
                findings,
                output);
    }

    private String runJar(Path output) throws Exception {
        List<String> command = List.of(
                System.getProperty("java.home") + "/bin/java",
                "-XX:TieredStopAtLevel=1",
                "-jar",
                System.getenv("PACKED_JAR"),
                "--spring.data.redis.host=127.0.0.1",
                "--spring.data.redis.port=" + server.port);
        Process application = new ProcessBuilder(command)
                .redirectErrorStream(true)
                .redirectOutput(output.toFile())
                .start();

        try {
            assertTrue(application.waitFor(5, MINUTES), "the application did not end");
            return Files.readString(output);
        } finally {
            application.destroyForcibly();
        }
    }
}
