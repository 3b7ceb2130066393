package redislock;

import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import org.jspecify.annotations.Nullable;

/** A connection of our own. It never reconnects. It closes when it is idle or silent, unless it has a lease. */
final class Channel {
    /**
     * A reply of the server.
     *
     * @param value null, a String, a number, or a List of these
     * @param asked the clock just before the command was sent
     * @param channel the connection that carried it
     */
    record Reply(@Nullable Object value, double asked, Channel channel) {}

    private static final int IDLE_TIME = 30_000;

    /** Proxies close idle connections, and that would end the bound leases. */
    private static final int PING_TIME = 1000;

    /** How often the commands without a reply are checked. One timer for all costs less than one for each. */
    private static final int CHECK_TIME = 100;

    /** After these errors, a new connection to the same address may lead to a better server. */
    private static final Set<String> WRONG_SERVER = Set.of("READONLY", "MASTERDOWN", "NOMAILBOX");

    /** The first connection of a process also loads the library, which takes many seconds on a busy machine. */
    private static volatile int connectTime = 60_000;

    private final CompletableFuture<Driver.Wire> connecting = new CompletableFuture<>();
    private final Gate<Driver.Wire> connected = new Gate<>();
    private final AtomicBoolean closed = new AtomicBoolean();
    private final AtomicBoolean watching = new AtomicBoolean();
    private final CompletableFuture<Void> disconnected = new CompletableFuture<>();
    private final Set<Exchange> unanswered = ConcurrentHashMap.newKeySet();
    private final Set<Runnable> bound = ConcurrentHashMap.newKeySet();
    private volatile double lastReply = Clock.now();

    /** A retired connection gets no new commands, and closes when nobody needs it any more. */
    private volatile boolean retired;

    Channel(Driver driver, String address) {
        Tasks.within(connectTime, connecting).whenComplete((wire, error) -> {
            if (error == null) {
                connected.open(wire);
            } else {
                close(LockException.of(error));
            }
        });

        Tasks.WORKERS.execute(() -> {
            try {
                Driver.Wire wire = driver.connect(address, this::close);
                connectTime = 2 * Command.ANSWER_TIME;
                connecting.complete(wire);
            } catch (Exception | LinkageError error) {
                connecting.completeExceptionally(driver.translate(error));
            }
        });
    }

    CompletableFuture<Reply> send(Command command) {
        var exchange = new Exchange(command);
        unanswered.add(exchange);
        connected.pass().whenComplete((wire, error) -> {
            if (error == null) {
                exchange.write(wire);
            } else {
                exchange.fail(LockException.of(error));
            }
        });
        return exchange.reply;
    }

    /** Sends a command to a cluster node that imports its slot. ASKING holds only for the very next command. */
    CompletableFuture<Reply> sendAsking(Command command) {
        return connected.pass().thenCompose(wire -> {
            synchronized (this) {
                wire.send(List.of("ASKING"), new CompletableFuture<>());
                var exchange = new Exchange(command);
                unanswered.add(exchange);
                exchange.write(wire);
                return exchange.reply;
            }
        });
    }

    boolean isUsable() {
        return !retired && !closed.get();
    }

    void retire() {
        retired = true;
    }

    private void watchForSilence() {
        if (!watching.get() && watching.compareAndSet(false, true)) {
            Tasks.later(CHECK_TIME, this::checkSilence);
        }
    }

    private void checkSilence() {
        watching.set(false);
        double now = Clock.now();
        unanswered.forEach(exchange -> exchange.checkSilence(now));

        if (!unanswered.isEmpty()) {
            watchForSilence();
        }
    }

    /** Whether a command has waited for this many milliseconds, and nothing has arrived meanwhile. */
    boolean isSilentFor(double time) {
        double since = Clock.now() - time;
        return lastReply < since && unanswered.stream().anyMatch(exchange -> exchange.created < since);
    }

    /** Runs {@code lose} when the connection ends, and keeps it open until then. */
    void bind(Runnable lose) {
        bound.add(lose);
        if (closed.get()) {
            lose.run();
        }
    }

    void unbind(Runnable lose) {
        bound.remove(lose);
    }

    /** Keeps the connection busy for its leases, or closes it if nobody needs it. */
    void maintain() {
        if (!unanswered.isEmpty()) {
            return;
        }

        double idle = Clock.now() - lastReply;
        if (bound.isEmpty() && (retired || idle > IDLE_TIME)) {
            close();
        } else if (!bound.isEmpty() && idle > PING_TIME) {
            send(Command.of("PING"));
        }
    }

    /** Completes when the socket is closed, or will be closed as soon as it opens. */
    CompletableFuture<Void> disconnected() {
        return disconnected;
    }

    void close() {
        close(connectionEnded());
    }

    private void close(LockException why) {
        if (closed.getAndSet(true)) {
            return;
        }

        // Holders must know before the server can give their locks to others.
        bound.forEach(Runnable::run);

        boolean hasSocket = connecting.isDone();
        connecting.thenCompose(Driver.Wire::close).whenComplete((done, error) -> disconnected.complete(null));
        if (!hasSocket) {
            disconnected.complete(null);
        }

        connected.fail(why);
        unanswered.forEach(exchange -> exchange.fail(why));
    }

    private static LockException connectionEnded() {
        return LockException.noAnswer("the connection to the server ended", null);
    }

    /** A command and its reply. */
    private final class Exchange {
        private final Command command;
        private final CompletableFuture<Reply> reply = new CompletableFuture<>();
        private final double created = Clock.now();

        /** The clock just before the write. */
        private volatile double asked = Double.POSITIVE_INFINITY;

        Exchange(Command command) {
            this.command = command;
        }

        void write(Driver.Wire wire) {
            if (!closed.get() && !command.beginWrite()) {
                fail(new LockException("", "the request was withdrawn", null));
                return;
            }

            // This check comes last: a command that close() has failed as unwritten must stay unwritten.
            if (closed.get()) {
                fail(connectionEnded());
                return;
            }

            var answer = new CompletableFuture<@Nullable Object>();
            answer.whenComplete((value, error) -> {
                lastReply = Clock.now();
                if (error == null) {
                    unanswered.remove(this);
                    reply.complete(new Reply(value, asked, Channel.this));
                } else {
                    fail(LockException.of(error));
                }
            });

            asked = Clock.now();
            wire.send(command.words, answer);
            watchForSilence();
        }

        /** A connection that still delivers the replies to earlier commands is busy, not dead. */
        void checkSilence(double now) {
            if (now >= Math.max(asked, lastReply) + command.patience) {
                fail(LockException.silence(command.patience));
            }
        }

        void fail(LockException error) {
            if (error.isUnanswered() || WRONG_SERVER.contains(error.code())) {
                retire();
            }
            unanswered.remove(this);
            reply.completeExceptionally(error);
        }
    }
}
