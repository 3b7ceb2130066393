package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertAll;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutionException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import redis.clients.jedis.Jedis;
import redislock.LockException;
import redislock.LockOptions;
import redislock.Locks;
import redislock.tests.Methods.Step;

/**
 * Each of the {@link Methods} in each state of the server, with both libraries, all side by side. The result is right
 * or a transient error, and no lock is left afterwards. Leases last for half an hour, so none ends by itself.
 */
class MatrixTest extends Fixture {
    /** In milliseconds. It is longer than the default of retryFor, so that calls give up. */
    private static final int TROUBLE_TIME = 7000;

    private static final String HEALTHY = "healthy";

    /** The servers' max-ttl is an hour, and some methods extend their lease. */
    private static final LockOptions OPTIONS = Support.LONG.ttl(Duration.ofMinutes(30));

    MatrixTest() {
        super(Library.LETTUCE);
    }

    @Test
    void eachMethodWorksInEachState() throws Exception {
        var methods = new Methods(!server.says("INFO server", "redis_version:6."));

        // No call may fail here, so the other columns must not take the processor away.
        new Column(HEALTHY, null, methods).run();

        var columns = List.of(
                new Column("quarantine", "QUARANTINE", methods),
                new Column("no_majority", "NOREPLICAS", methods),
                new Column("restart", "LOADING", methods),
                // The error may be lost with its connection, so any will do.
                new Column("maxclients", "", methods),
                new Column("full_memory", "OOM", methods),
                new Column("switch", null, methods));

        var checks = new ArrayList<Executable>();
        for (Column column : columns) {
            checks.add(start(column::run).result()::get);
        }
        assertAll(checks);
    }

    /** All cells of one state. */
    private final class Column {
        private final String state;
        private final String symptom;
        private final ServerState servers;
        private final List<Executable> results = new ArrayList<>();
        private final CompletableFuture<Void> entered = new CompletableFuture<>();
        private final CompletableFuture<Void> left = new CompletableFuture<>();
        private final Queue<String> errors = new ConcurrentLinkedQueue<>();

        /** The symptom is part of an error that some call must get; null if none has to fail. */
        Column(String state, String symptom, Methods methods) throws Exception {
            this.state = state;
            this.symptom = symptom;
            this.servers = state.equals(HEALTHY) ? null : keep(new ServerState(state));

            for (Library each : Library.values()) {
                Locks own = keep(Locks.of(clientOf(each), OPTIONS));

                for (var row : methods.rows.entrySet()) {
                    prepare(
                            new Cell(this, own, "cell:" + each + ":" + row.getKey(), new CompletableFuture<>()),
                            row.getValue());
                }
            }
        }

        private Object clientOf(Library library) {
            return switch (state) {
                case HEALTHY -> keep(library.client(server.url()));
                case "switch" -> List.of(keep(library.client(servers.primary)), keep(library.client(servers.replica)));
                default -> keep(library.client(servers.forClients));
            };
        }

        private void prepare(Cell cell, Methods.Row row) throws Exception {
            var running = start(() -> {
                try {
                    row.run(cell);
                    return null;
                } catch (Exception | AssertionError error) {
                    throw new AssertionError(cell.key() + ": " + error, error);
                } finally {
                    cell.ready().complete(null);
                }
            });

            results.add(running.result()::get);
            cell.ready().get();
        }

        private void causeTrouble() throws Exception {
            servers.order("begin");
            entered.complete(null);
            Thread.sleep(TROUBLE_TIME);

            if (symptom != null) {
                until(() -> errors.stream().anyMatch(error -> error.contains(symptom)));
            }
            servers.order("end");
        }

        Void run() throws Exception {
            try {
                if (servers != null) {
                    causeTrouble();
                }
            } finally {
                entered.complete(null);
                left.complete(null);
            }

            assertAll(state, results);
            if (servers == null) {
                assertEquals(List.of(), List.copyOf(errors));
            }

            try (var primary = new Jedis(URI.create(servers == null ? server.url() : servers.primary), 60_000)) {
                assertAll(
                        state,
                        () -> until(() -> primary.keys("cell:*").isEmpty()),
                        () -> assertEquals(Set.of(), primary.keys("cell:*")));
            }
            return null;
        }
    }

    private record Cell(Column column, Locks locks, String key, CompletableFuture<Void> ready) implements Methods.Cell {
        @Override
        public void mustPass(Step step) throws Exception {
            ready.complete(null);
            column.entered.get();
            step.run();
            column.left.get();
        }

        @Override
        public void mayFail(Step step) throws Exception {
            try {
                mustPass(step);
            } catch (RuntimeException | ExecutionException thrown) {
                // Futures and the adapters wrap the error.
                Throwable cause = thrown instanceof LockException ? thrown : thrown.getCause();
                if (!(cause instanceof LockException error && error.isTransient())) {
                    throw thrown;
                }

                column.errors.add(error.getMessage());
                column.left.get();
            }
        }
    }
}
