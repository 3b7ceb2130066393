package redislock;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * Follows a primary through its Sentinels. After a planned failover the old primary goes on granting locks for about
 * ten seconds, so waiting for an error from it would allow two holders.
 *
 * <p>Each Sentinel is watched on its own, so one that hangs delays nothing. If they disagree, the newest configuration
 * counts.
 */
final class SentinelTopology implements Topology {
    /** Subscribes to the events of a Sentinel. */
    interface Subscriber {
        /** Blocks until the subscription stands, and returns what ends it. */
        Runnable subscribe(String sentinel, Runnable onEvent, String... events);
    }

    /**
     * What a Sentinel says.
     *
     * @param primary the address of the primary
     * @param epoch each failover raises it
     * @param poll the number of the poll that this answers
     */
    private record View(String primary, long epoch, long poll) {}

    /** Events can get lost, and a user may lack the right to subscribe. So Sentinels are also asked this often. */
    private static final int POLL_TIME = 1000;

    private final Driver driver;
    private final Subscriber subscriber;
    private final String name;
    private final List<Watch> watches;
    private final Consumer<String> replaced;

    private volatile @Nullable String primary;

    /** Whether a Sentinel has named the primary since the watches were started. */
    private volatile boolean current;

    private Gate<String> firstAnswer = new Gate<>();
    private volatile boolean watching;
    private boolean closed;

    SentinelTopology(
            Driver driver, Subscriber subscriber, String name, List<String> sentinels, Consumer<String> replaced) {
        this.driver = driver;
        this.subscriber = subscriber;
        this.name = name;
        this.watches = sentinels.stream().map(Watch::new).toList();
        this.replaced = replaced;
    }

    @Override
    public CompletableFuture<String> serverOf(String key) {
        return current ? CompletableFuture.completedFuture(primary) : awaitFirstAnswer();
    }

    private synchronized CompletableFuture<String> awaitFirstAnswer() {
        if (closed) {
            throw closedError();
        }

        maintain();
        return current ? CompletableFuture.completedFuture(primary) : firstAnswer.pass();
    }

    @Override
    public synchronized void maintain() {
        if (!watching && !closed) {
            watching = true;
            watches.forEach(watch -> Tasks.WORKERS.execute(watch::poll));
        }
    }

    /** An unused Locks object keeps no connection to a Sentinel. */
    @Override
    public synchronized void rest() {
        if (current) {
            firstAnswer = new Gate<>();
            stopWatching();
        }
    }

    private void stopWatching() {
        current = false;
        watching = false;
        for (Watch watch : watches) {
            watch.view = null;
            watch.failed = false;
            watch.stop();
        }
    }

    private void heard(Watch source, View view) {
        String former;
        Gate<String> waiting;
        synchronized (this) {
            // An event starts a poll while another may be under way, and their callbacks can run in either order.
            if (!watching || view.poll() < source.lastAnswered) {
                return;
            }

            source.lastAnswered = view.poll();
            source.view = view;
            source.failed = false;
            if (watches.stream().anyMatch(other -> other.overrules(view))) {
                return;
            }
            former = primary;
            primary = view.primary();
            current = true;
            waiting = firstAnswer;
        }

        if (former != null && !former.equals(view.primary())) {
            replaced.accept(former);
        }
        waiting.open(view.primary());
    }

    private void missed(Watch source, LockException error) {
        Gate<String> waiting;
        synchronized (this) {
            source.view = null;
            source.failed = watching;
            if (current || !watches.stream().allMatch(watch -> watch.failed)) {
                return;
            }

            // The next command asks again.
            waiting = firstAnswer;
            firstAnswer = new Gate<>();
            stopWatching();
        }
        waiting.fail(error);
    }

    @Override
    public void close() {
        Gate<String> waiting;
        synchronized (this) {
            closed = true;
            stopWatching();
            waiting = firstAnswer;
        }
        waiting.fail(closedError());
    }

    /** The error is transient, because the program may have replaced its client. */
    private static LockException closedError() {
        return LockException.noAnswer("the connections to the Sentinels were closed", null);
    }

    /** The connections to one Sentinel: one to ask it, and one for its events. */
    private final class Watch {
        private final String sentinel;
        private final AtomicLong polls = new AtomicLong();

        // Guarded by the topology.
        private @Nullable View view;
        private boolean failed;
        private long lastAnswered;

        // Guarded by this watch.
        private @Nullable Channel channel;
        private @Nullable Future<?> nextPoll;
        private @Nullable CompletableFuture<Runnable> subscription;

        Watch(String sentinel) {
            this.sentinel = sentinel;
        }

        /** Of two views with one epoch, the one that is in use stays. */
        boolean overrules(View other) {
            if (view == null || view.primary().equals(other.primary())) {
                return false;
            }
            return view.epoch() > other.epoch()
                    || view.epoch() == other.epoch() && view.primary().equals(primary);
        }

        void poll() {
            Channel connection = connection();
            if (connection == null) {
                return;
            }

            long number = polls.incrementAndGet();

            // SENTINEL MASTER names the new primary only when the failover is complete, so it gives just the epoch.
            var state = connection.send(Command.of("SENTINEL", "MASTER", name));
            var address = connection.send(Command.of("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name));
            state.handle((reply, error) -> error == null ? epoch((List<?>) reply.value()) : 0)
                    .thenCombine(address, (epoch, reply) -> new View(address(reply.value()), epoch, number))
                    .whenComplete((answer, error) -> {
                        if (error == null) {
                            subscribe();
                            heard(this, answer);
                        } else {
                            missed(this, LockException.of(error));
                        }
                        pollLater();
                    });
        }

        private long epoch(List<?> fields) {
            return Long.parseLong((String) fields.get(fields.indexOf("config-epoch") + 1));
        }

        private String address(@Nullable Object reply) {
            if (reply instanceof List<?> parts && parts.size() == 2) {
                return parts.get(0) + ":" + parts.get(1);
            }
            throw LockException.noAnswer(sentinel + " knows no primary named " + name, null);
        }

        private synchronized @Nullable Channel connection() {
            if (!watching) {
                return null;
            }

            if (channel == null || !channel.isUsable()) {
                disconnect();
                channel = new Channel(driver, sentinel);
            }
            return channel;
        }

        private synchronized void pollLater() {
            if (nextPoll != null) {
                nextPoll.cancel(false);
            }
            if (watching) {
                nextPoll = Tasks.later(POLL_TIME, this::poll);
            }
        }

        /** The Sentinel that leads a failover names the new primary from +promoted-slave on, before +switch-master. */
        private synchronized void subscribe() {
            if (subscription == null && watching) {
                subscription = CompletableFuture.supplyAsync(
                        () -> subscriber.subscribe(sentinel, this::poll, "+switch-master", "+promoted-slave"),
                        Tasks.WORKERS);
            }
        }

        synchronized void stop() {
            if (nextPoll != null) {
                nextPoll.cancel(false);
            }
            disconnect();
        }

        private void disconnect() {
            if (subscription != null) {
                subscription.thenAcceptAsync(Runnable::run, Tasks.WORKERS);
                subscription = null;
            }
            if (channel != null) {
                // Closing runs the callbacks of its commands, which must not run under the lock of this watch.
                Tasks.WORKERS.execute(channel::close);
                channel = null;
            }
        }
    }
}
