package redislock;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;

/** A connection of our own. It closes when it is idle or silent, unless a lease is tied to it. */
final class Channel {
    /** How long the server may take for a command that does not wait. */
    static final int ANSWER_TIME = 5000;

    private static final int IDLE_TIME = 30_000;
    /** Proxies close idle connections, and that would end the tied leases. */
    private static final int PING_TIME = 1000;
    /** The first connection of a process also loads the library, which takes many seconds on a busy machine. */
    private static volatile int connectTime = 60_000;

    /** A reply, and when its command was sent. */
    record Reply(@Nullable Object value, double asked, Channel channel) {}

    final CompletableFuture<Void> closed = new CompletableFuture<>();
    private final CompletableFuture<Driver.Wire> wire = new CompletableFuture<>();
    final CompletableFuture<Channel> ready = Tasks.within(connectTime, wire).thenApply(open -> this);
    /** Closes the socket, also one that opens too late. */
    final CompletableFuture<?> disconnected = closed.thenCompose(now -> wire).thenCompose(Driver.Wire::close);
    private final Set<CompletableFuture<?>> unanswered = ConcurrentHashMap.newKeySet();
    private final Set<Runnable> tied = ConcurrentHashMap.newKeySet();
    private volatile double used = Clock.now();
    private volatile boolean retired;

    Channel(Driver driver, String address) {
        ready.whenComplete((self, error) -> {
            if (error != null) close();
        });
        Tasks.WORKERS.execute(() -> {
            try {
                wire.complete(connect(driver, address));
                connectTime = 2 * ANSWER_TIME;
            } catch (Exception | LinkageError error) {
                wire.completeExceptionally(driver.translate(error));
            }
        });
    }

    private Driver.Wire connect(Driver driver, String address) throws Exception {
        var nodes = new ArrayList<>(address.equals(Driver.ANY) ? driver.nodes() : List.of(address));
        Collections.shuffle(nodes);
        while (true) {
            try {
                return driver.connect(nodes.remove(0), this::close);
            } catch (Exception error) {
                if (!nodes.isEmpty()) continue;
                if (address.equals(Driver.ANY)) driver.refresh();
                throw error;
            }
        }
    }

    CompletableFuture<Reply> ask(List<String> command) {
        return ask(command, ANSWER_TIME);
    }

    /** The channel must be ready. */
    CompletableFuture<Reply> ask(List<String> command, double ms) {
        double asked = Clock.now();
        var reply = new CompletableFuture<@Nullable Object>();
        used = asked;
        unanswered.add(reply);
        if (closed.isDone()) fail(reply);
        else wire.join().send(command, reply);
        return Tasks.within(ms, reply).handle((value, thrown) -> {
            used = Clock.now();
            unanswered.remove(reply);
            if (thrown == null) return new Reply(value, asked, this);
            var error = LockException.of(thrown);
            // A new connection may lead to the new primary.
            if (error.isUnanswered() || Set.of("READONLY", "MASTERDOWN", "CLUSTERDOWN").contains(error.code())) {
                retired = true;
                if (tied.isEmpty()) close();
            }
            throw error;
        });
    }

    boolean isUsable() {
        return !retired && !closed.isDone();
    }

    /** Runs {@code lose} when the connection ends. */
    void tie(Runnable lose) {
        tied.add(lose);
        if (closed.isDone()) lose.run();
    }

    void untie(Runnable lose) {
        tied.remove(lose);
    }

    /** Keeps the connection busy for its leases, or closes it if nobody needs it. */
    void maintain() {
        if (!unanswered.isEmpty()) return;
        double idle = Clock.now() - used;
        if (!tied.isEmpty()) {
            if (idle > PING_TIME) ask(List.of("PING"));
        } else if (retired || idle > IDLE_TIME) {
            close();
        }
    }

    void close() {
        if (!closed.complete(null)) return;
        tied.forEach(Runnable::run);
        unanswered.forEach(Channel::fail);
    }

    private static void fail(CompletableFuture<?> reply) {
        reply.completeExceptionally(LockException.noAnswer("the connection to the server ended", null));
    }
}
