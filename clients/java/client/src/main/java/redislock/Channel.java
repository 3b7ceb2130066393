package redislock;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import org.jspecify.annotations.Nullable;

/** A connection of our own. It never reconnects. It closes when it is idle or silent, unless a lease needs it. */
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

    /** Proxies and servers close idle connections, also those that leases need. */
    private static final int PING_TIME = 1000;

    /** How long a probe waits for its reply. It leaves the call enough time for a new connection. */
    private static final int PROBE_TIME = 2000;

    /** How often the commands without a reply are checked. One timer for all costs less than one for each. */
    private static final int CHECK_TIME = 100;

    /** After these errors, a new connection to the same address may lead to a better server. */
    private static final Set<String> WRONG_SERVER = Set.of("READONLY", "MASTERDOWN", "NOMAILBOX");

    /** The first connection of a process also loads the library, which takes many seconds on a busy machine. */
    private static final int FIRST_CONNECT_TIME = 60_000;

    private static final int CONNECT_TIME = 2 * Command.ANSWER_TIME;

    /** A handshake takes several round trips, so even a call with a short limit gives it this many milliseconds. */
    private static final int HANDSHAKE_TIME = 1000;

    /** When each type of driver first connected in this process. */
    private static final Map<Class<?>, Double> LOADED = new ConcurrentHashMap<>();

    private final Driver driver;
    private final Pacer pacer = new Pacer(this::writeBatch);
    private final Queue<Driver.Request> batch = new ConcurrentLinkedQueue<>();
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

    /** When a command last timed out. The server may only be slow, so its next reply makes the connection usable. */
    private volatile double lastTimeout = Double.NEGATIVE_INFINITY;

    Channel(Driver driver, String address) {
        this.driver = driver;

        int connectTime = LOADED.containsKey(driver.getClass()) ? CONNECT_TIME : FIRST_CONNECT_TIME;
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
                LOADED.putIfAbsent(driver.getClass(), Clock.now());
                lastReply = Clock.now();
                connecting.complete(wire);
            } catch (Exception | LinkageError error) {
                connecting.completeExceptionally(driver.translate(error));
            }
        });
    }

    /** How long a new connection may take before it counts as silent, if an open one may take the given time. */
    static double timeToConnect(Driver driver, double time) {
        // The first connection may only have led to a Sentinel, so what follows it gets its own time.
        double usual = Math.max(HANDSHAKE_TIME, time);
        if (Clock.now() > LOADED.getOrDefault(driver.getClass(), Double.POSITIVE_INFINITY) + usual) {
            return usual;
        }

        // A caller who has asked for less than the default does not wait a minute for the library.
        return 2 * time < Command.ANSWER_TIME ? Command.ANSWER_TIME : FIRST_CONNECT_TIME;
    }

    CompletableFuture<Reply> send(Command command) {
        return send(command, false);
    }

    /** With {@code asking}, the server is a cluster node that imports the command's slot. */
    CompletableFuture<Reply> send(Command command, boolean asking) {
        var exchange = new Exchange(command, asking);
        unanswered.add(exchange);
        connected.pass().whenComplete((wire, error) -> {
            if (error == null) {
                exchange.begin(wire);
            } else {
                exchange.fail(LockException.of(error));
            }
        });
        return exchange.reply;
    }

    /**
     * Fails if the connection has died while it was idle. A firewall can drop a connection without telling either end,
     * and a command that finds this out may have run, as far as its caller knows. Any reply will do, even NOPERM.
     */
    CompletableFuture<Void> probeIfIdle() {
        if (Clock.now() - lastReply < PING_TIME) {
            return CompletableFuture.completedFuture(null);
        }

        return send(new Command(List.of("PING"), PROBE_TIME)).handle((pong, thrown) -> {
            if (thrown != null && LockException.of(thrown).isUnanswered()) {
                throw LockException.of(thrown);
            }
            return null;
        });
    }

    boolean isUsable() {
        return !retired && !closed.get() && lastReply > lastTimeout;
    }

    /** Whether the handshake has succeeded. The connection may have ended since. */
    boolean hasConnected() {
        return connecting.state() == Future.State.SUCCESS;
    }

    boolean isClosed() {
        return closed.get();
    }

    void retire() {
        retired = true;
    }

    /** Writes the batched commands that have had their turn. A command gets one only when the connection is open. */
    private void writeBatch() {
        var requests = new ArrayList<Driver.Request>();
        for (Driver.Request request = batch.poll(); request != null; request = batch.poll()) {
            requests.add(request);
        }

        if (!requests.isEmpty()) {
            connecting.resultNow().sendAll(requests);
        }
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
        double since = Clock.now() - (connecting.isDone() ? time : timeToConnect(driver, time));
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
    void maintain(boolean servesLeases) {
        if (!unanswered.isEmpty()) {
            return;
        }

        double idle = Clock.now() - lastReply;
        boolean mayServe = isUsable() || (!retired && idle <= IDLE_TIME);
        boolean needed = !bound.isEmpty() || (servesLeases && mayServe);
        if (!needed && (!isUsable() || idle > IDLE_TIME)) {
            close();
        } else if (needed && idle > PING_TIME) {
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
        private final boolean asking;
        private final CompletableFuture<Reply> reply = new CompletableFuture<>();
        private final double created = Clock.now();

        /** What the wire delivers. Unlike {@link #reply}, it has no timeout. */
        private final CompletableFuture<@Nullable Object> answer = new CompletableFuture<>();

        /** The clock just before the write; until then, when the command began to wait for its turn. */
        private volatile double asked = Double.POSITIVE_INFINITY;

        Exchange(Command command, boolean asking) {
            this.command = command;
            this.asking = asking;
        }

        void begin(Driver.Wire wire) {
            Double deadline = command.deadline();
            if (deadline == null) {
                write(wire);
                return;
            }

            asked = Clock.now();
            pacer.add(deadline, command.due(), () -> takeTurn(wire));

            if (command.isBatched()) {
                pacer.sendSoon();
            } else {
                pacer.sendNow();
            }
        }

        /** The turn outlasts a timeout, so the backlog is still here when a slow server answers again. */
        private CompletableFuture<Boolean> takeTurn(Driver.Wire wire) {
            if (retired) {
                fail(connectionEnded());
                return CompletableFuture.completedFuture(false);
            }

            return write(wire) ? answer.thenApply(Replies::hasToken) : CompletableFuture.completedFuture(false);
        }

        /** Returns whether the command goes to the server. */
        private boolean write(Driver.Wire wire) {
            if (!closed.get() && !command.beginWrite()) {
                fail(new LockException("", "the request was withdrawn", null));
                return false;
            }

            if (closed.get()) {
                fail(connectionEnded());
                return false;
            }

            // This check comes last: a command that has failed as unwritten must stay unwritten.
            if (reply.isDone() && !command.outlivesTimeout()) {
                return false;
            }

            answer.whenComplete(this::receive);

            asked = Clock.now();
            if (asking) {
                // ASKING holds only for the very next command.
                synchronized (Channel.this) {
                    wire.send(List.of("ASKING"), new CompletableFuture<>());
                    wire.send(command.words, answer);
                }
            } else if (command.isBatched()) {
                batch.add(new Driver.Request(command.words, answer));
            } else {
                wire.send(command.words, answer);
            }
            watchForSilence();
            return true;
        }

        private void receive(@Nullable Object value, @Nullable Throwable error) {
            lastReply = Clock.now();
            if (error != null) {
                fail(LockException.of(error));
                return;
            }

            unanswered.remove(this);
            var received = new Reply(value, asked, Channel.this);

            // The connections of a former primary are closed, and nothing that it still says may count.
            if (!reply.complete(received) && isUsable()) {
                command.receiveLate(received);
            }
        }

        /** A connection that still delivers the replies to earlier commands is busy, not dead. */
        void checkSilence(double now) {
            if (now >= Math.max(asked, lastReply) + command.timeout) {
                lastTimeout = now;
                unanswered.remove(this);
                reply.completeExceptionally(LockException.silence(command.timeout));
            }
        }

        void fail(LockException error) {
            if (error.isUnanswered() || error.isAtMaxClients() || WRONG_SERVER.contains(error.code())) {
                retire();
            }
            unanswered.remove(this);
            reply.completeExceptionally(error);
        }
    }
}
