package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertNotNull;

import java.io.File;
import java.io.IOException;

/** A primary and a replica that tests/kit/states.py puts into a transient state. The fields are their URLs. */
final class ServerState implements AutoCloseable {
    String forClients;
    String primary;
    String replica;

    private final Process process;

    ServerState(String name) throws IOException {
        process = new ProcessBuilder("python3", "-B", "-m", "kit.states", name)
                .directory(new File("../../tests"))
                .redirectError(ProcessBuilder.Redirect.INHERIT)
                .start();
        readPorts();
    }

    /** Sends "begin" or "end", and waits until that has happened. */
    void order(String word) throws IOException {
        process.outputWriter().append(word).append('\n').flush();
        readPorts();
    }

    private void readPorts() throws IOException {
        String line = process.inputReader().readLine();
        assertNotNull(line, "states.py has ended");

        String[] ports = line.split(" ");
        forClients = "redis://127.0.0.1:" + ports[0];
        primary = "redis://127.0.0.1:" + ports[1];
        replica = "redis://127.0.0.1:" + ports[2];
    }

    @Override
    public void close() throws IOException {
        process.outputWriter().close();
        process.onExit().join();
    }
}
