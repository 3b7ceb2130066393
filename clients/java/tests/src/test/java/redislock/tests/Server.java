package redislock.tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.until;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.ThreadLocalRandom;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.util.SafeEncoder;

/** A real server on loopback. */
final class Server implements AutoCloseable {
    static final String MODULE = "loadmodule \"" + System.getProperty("module") + "\"";

    int port;
    private final Path folder;
    private volatile Process process;

    /** Takes the lines of a configuration file. */
    Server(String... settings) {
        try {
            folder = Files.createTempDirectory("redislock-java");
            for (int tries = 0; !launch(String.join("\n", settings)); tries++) assertTrue(tries < 10, log());
        } catch (Exception error) {
            throw new IllegalStateException(error);
        }
        Runtime.getRuntime().addShutdownHook(new Thread(() -> process.destroyForcibly()));
    }

    /** Starts a cluster of one node. Like any cluster, it refuses a command with keys of several slots. */
    static Server cluster() throws Exception {
        var node = new Server(MODULE, "cluster-enabled yes", "cluster-announce-ip 127.0.0.1");
        String slots = IntStream.range(0, 16_384).mapToObj(Integer::toString).collect(Collectors.joining(" "));

        node.call("CLUSTER ADDSLOTS " + slots);
        until(() -> node.says("CLUSTER INFO", "cluster_state:ok"));
        return node;
    }

    /** False if the server ended: another program may have the port, or the cluster's port 10,000 above it. */
    private boolean launch(String settings) throws Exception {
        // Each suite has its own ports. Another one may need a port again on which nothing listens now.
        int first = Integer.parseInt(System.getenv().getOrDefault("FIRST_PORT", "10600"));
        port = ThreadLocalRandom.current().nextInt(first, first + 60);
        Files.writeString(folder.resolve("conf"), "bind 127.0.0.1\nsave \"\"\nport " + port + "\n" + settings + "\n");
        return run();
    }

    /** Starts the server again on its port, without its data. */
    void restart() throws Exception {
        kill();
        until(this::run);
    }

    private boolean run() throws Exception {
        var command = new ArrayList<>(List.of(System.getProperty("server"), "conf"));
        if (Files.readString(folder.resolve("conf")).contains("sentinel monitor")) {
            command.add("--sentinel");
        }
        process = new ProcessBuilder(command)
                .directory(folder.toFile())
                .redirectErrorStream(true)
                .redirectOutput(folder.resolve("log").toFile())
                .start();
        until(() -> !process.isAlive() || log().contains("Ready to accept") || log().contains("+monitor"));
        return process.isAlive();
    }

    String log() throws IOException {
        return Files.readString(folder.resolve("log"));
    }

    String url() {
        return "redis://127.0.0.1:" + port;
    }

    /** Sends words that are separated by spaces. */
    Object call(String command) {
        String[] words = command.split(" ");
        try (var jedis = new Jedis("127.0.0.1", port, 60_000)) {
            String[] args = Arrays.copyOfRange(words, 1, words.length);
            return SafeEncoder.encodeObject(jedis.sendCommand(() -> words[0].getBytes(UTF_8), args));
        }
    }

    /** Compares in lower case, since servers differ in how they write the names of commands. */
    boolean says(String command, String words) {
        return String.valueOf(call(command)).toLowerCase(Locale.ROOT).contains(words);
    }

    boolean has(String key) {
        return call("EXISTS " + key).equals(1L);
    }

    long ttl(String key) {
        return (Long) call("PTTL " + key);
    }

    /** Allows two minutes in each direction, so use it only for long leases. */
    void assertTtl(String key, Duration expected) {
        Duration actual = Duration.ofMillis(ttl(key));
        assertTrue(actual.minus(expected).abs().toMinutes() < 2, "the ttl is " + actual + ", and not " + expected);
    }

    void awaitWaiters(String key, int count) throws Exception {
        until(() -> ((List<?>) call("LOCK.WAITERS " + key)).size() == count);
    }

    /** Stops the process, so that it hangs: its port still accepts connections. */
    void suspend() throws Exception {
        signal("STOP");
    }

    void resume() throws Exception {
        signal("CONT");
    }

    private void signal(String name) throws Exception {
        var kill = new ProcessBuilder("sh", "-c", "kill -" + name + " " + process.pid());
        assertTrue(kill.start().waitFor() == 0, "the server got no " + name);
    }

    void kill() {
        process.destroyForcibly().onExit().join();
    }

    @Override
    public void close() {
        kill();
        try (var files = Files.walk(folder)) {
            files.sorted(Collections.reverseOrder()).forEach(file -> file.toFile().delete());
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
