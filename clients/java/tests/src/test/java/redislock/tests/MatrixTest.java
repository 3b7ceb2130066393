package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertAll;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static redislock.tests.Support.start;
import static redislock.tests.Support.until;

import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Protocol;
import redislock.LockException;
import redislock.Locks;
import redislock.tests.Methods.Step;

/**
 * Each of the {@link Methods} in each state of the server, with both libraries, all side by side. The result is right
 * or a transient error, and no lock is left afterwards. Leases last for an hour, so none ends by itself.
 */
class MatrixTest extends Fixture {
    /** In milliseconds. It is longer than the default of retryFor, so that calls give up. */
    private static final int TROUBLE_TIME = 7000;

    /**
     * A column of the matrix.
     *
     * @param name its name in a report
     * @param servers those that the client knows; the last is the primary in the end
     * @param symptom part of an error that some call must get; null if none has to fail
     * @param enter begins the state
     * @param leave ends it
     */
    private record State(String name, List<Server> servers, String symptom, Step enter, Step leave) {}

    MatrixTest() {
        super(Library.LETTUCE);
    }

    @Test
    void eachMethodWorksInEachState() throws Exception {
        var methods = new Methods(!server.says("INFO server", "redis_version:6."));

        // No call may fail here, so the other columns must not take the processor away.
        new Column(healthy(), methods).run();

        var columns = new ArrayList<Column>();
        for (State state : List.of(quarantine(), noMajority(), loading(), maxClients(), fullMemory(), aSwitch())) {
            columns.add(new Column(state, methods));
        }

        var checks = new ArrayList<Executable>();
        for (Column column : columns) {
            checks.add(start(column::run).result()::get);
        }
        assertAll(checks);
    }

    private State healthy() {
        return new State("healthy", List.of(server), null, () -> {}, () -> {});
    }

    private State quarantine() throws Exception {
        Group group = keep(new Group(600_000));
        return new State(
                "quarantine",
                List.of(group.primary),
                "QUARANTINE",
                group::beginQuarantine,
                () -> Group.awaitGrants(group.primary, 2));
    }

    private State noMajority() throws Exception {
        Group group = keep(new Group(600_000));
        Step suspend = () -> {
            for (Server replica : group.replicas) {
                replica.suspend();
            }
        };
        Step resume = () -> {
            for (Server replica : group.replicas) {
                replica.resume();
            }
            Group.awaitGrants(group.primary, 2);
        };
        return new State("no majority", List.of(group.primary), "NOREPLICAS", suspend, resume);
    }

    private State loading() {
        // Each key takes 10 ms to load, and is so large that the server answers its clients after it.
        Server own = keep(new Server(
                Server.MODULE,
                "key-load-delay 10000",
                "rdbcompression no",
                "loading-process-events-interval-bytes 1024"));
        try (var jedis = new Jedis("127.0.0.1", own.port, 60_000)) {
            jedis.eval("for i = 1, 900 do redis.call('SETRANGE', 'filler' .. i, 1024, 'x') end");
        }

        var loaded = new FutureTask<>(() -> {
            own.restart();
            return null;
        });
        Step restart = () -> {
            own.call("SAVE");
            own.kill();
            new Thread(loaded).start();
            until(() -> own.log().contains("Loading RDB"));
        };
        return new State("loading", List.of(own), "LOADING", restart, loaded::get);
    }

    private State maxClients() {
        Server own = keep(new Server(Server.MODULE));
        var admin = keep(new Jedis("127.0.0.1", own.port, 60_000));
        Step fill = () -> {
            admin.configSet("maxclients", "1");
            admin.sendCommand(Protocol.Command.CLIENT, "KILL", "TYPE", "normal");
        };

        // The error may be lost with its connection, so any will do.
        return new State("maxclients", List.of(own), "", fill, () -> admin.configSet("maxclients", "100"));
    }

    private State fullMemory() {
        Server own = keep(new Server(Server.MODULE));
        return new State(
                "full memory",
                List.of(own),
                "OOM",
                () -> own.call("CONFIG SET maxmemory 1"),
                () -> own.call("CONFIG SET maxmemory 0"));
    }

    private State aSwitch() throws Exception {
        Group group = keep(new Group(600_000));
        Server next = group.replicas.get(0);
        Step finish = () -> {
            until(() -> next.says("ROLE", "master"));
            group.replicas.get(1).call("REPLICAOF 127.0.0.1 " + next.port);
            Group.awaitGrants(next, 2);
        };
        return new State(
                "a switch",
                List.of(group.primary, next),
                null,
                () -> group.primary.call("FAILOVER TO 127.0.0.1 " + next.port),
                finish);
    }

    /** All cells of one state. */
    private final class Column {
        private final State state;
        private final List<Executable> results = new ArrayList<>();
        private final CompletableFuture<Void> entered = new CompletableFuture<>();
        private final CompletableFuture<Void> left = new CompletableFuture<>();
        private final Queue<String> errors = new ConcurrentLinkedQueue<>();

        Column(State state, Methods methods) throws Exception {
            this.state = state;
            for (Library each : Library.values()) {
                var clients = state.servers().stream()
                        .map(it -> keep(each.client(it.url())))
                        .toList();
                Locks own = keep(Locks.of(clients.size() == 1 ? clients.get(0) : clients, Support.LONG));

                for (var row : methods.rows.entrySet()) {
                    prepare(
                            new Cell(this, own, "cell:" + each + ":" + row.getKey(), new CompletableFuture<>()),
                            row.getValue());
                }
            }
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

        Void run() throws Exception {
            try {
                state.enter().run();
                entered.complete(null);
                Thread.sleep(TROUBLE_TIME);

                if (state.symptom() != null) {
                    until(() -> errors.stream().anyMatch(error -> error.contains(state.symptom())));
                }
                state.leave().run();
            } finally {
                entered.complete(null);
                left.complete(null);
            }

            assertAll(state.name(), results);
            if (state.name().equals("healthy")) {
                assertEquals(List.of(), List.copyOf(errors));
            }

            Server primary = state.servers().get(state.servers().size() - 1);
            assertAll(
                    state.name(),
                    () -> until(() -> primary.call("KEYS cell:*").equals(List.of())),
                    () -> assertEquals(List.of(), primary.call("KEYS cell:*")));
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
