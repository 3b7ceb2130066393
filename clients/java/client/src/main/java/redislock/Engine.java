package redislock;

import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/** What all locks of one {@link Locks} share: the link to the servers, and the work that is under way. */
final class Engine implements Link.Observer {
    final Log log = new Log();
    final Retries retries = new Retries();
    final Link link;

    /** The leases that are neither lost nor closed. */
    final Set<Lease> leases = ConcurrentHashMap.newKeySet();

    private final Set<Consumer<LockException>> waits = ConcurrentHashMap.newKeySet();
    private final Set<Consumer<String>> failoverWatchers = ConcurrentHashMap.newKeySet();
    private final Set<CompletableFuture<?>> releases = ConcurrentHashMap.newKeySet();
    private final AtomicBoolean clientClosed = new AtomicBoolean();
    private volatile boolean closing;

    /** Set when the waits have ended. The link then only finishes the releases that are under way. */
    private volatile boolean closed;

    /** The link of holders that outlive this object or the program's client. It exists only while they use it. */
    private @Nullable Link temporary;

    private int temporaryUsers;

    Engine(Supplier<Driver> drivers) {
        this.link = new Link(drivers, log, this, false);
    }

    /** Lets {@code abort} end a wait if this object or the program's client is closed before the wait is over. */
    void registerWait(CompletableFuture<?> wait, Consumer<LockException> abort) {
        noticeClosedClient();
        waits.add(abort);
        wait.whenComplete((grant, error) -> waits.remove(abort));
        if (closing) {
            abort.accept(LockException.locksClosed());
        }
    }

    /** Starts a release, and makes {@link #close} wait for it. */
    <T> CompletableFuture<T> runRelease(Supplier<CompletableFuture<T>> work) {
        var release = new CompletableFuture<T>();
        releases.add(release);
        Tasks.forward(work.get().whenComplete((held, error) -> releases.remove(release)), release);
        return release;
    }

    /** Runs a release or a renewal. A job may end after the shutdown, and must still be able to give its lock back. */
    <T> CompletableFuture<T> forHolder(Function<Link, CompletableFuture<T>> work) {
        if (!closed && !link.isClientDisposed()) {
            return work.apply(link);
        }

        Link borrowed = borrowTemporaryLink();
        return Tasks.attempt(() -> work.apply(borrowed)).whenComplete((value, error) -> returnTemporaryLink());
    }

    private synchronized Link borrowTemporaryLink() {
        if (temporaryUsers++ == 0) {
            Driver last = link.driver();
            temporary = new Link(() -> last, log, this, true);
        }
        return temporary;
    }

    private synchronized void returnTemporaryLink() {
        if (--temporaryUsers == 0) {
            Tasks.WORKERS.execute(temporary::close);
            temporary = null;
        }
    }

    /** Says why nothing may be sent in the background any more. Returns null while all is open. */
    @Nullable
    LockException shutdown() {
        if (closing) {
            return LockException.locksClosed();
        }
        return link.isClientDisposed() ? LockException.clientClosed() : null;
    }

    void watchFailovers(Consumer<String> watcher) {
        failoverWatchers.add(watcher);
    }

    void unwatchFailovers(Consumer<String> watcher) {
        failoverWatchers.remove(watcher);
    }

    @Override
    public void failedOver(String address) {
        failoverWatchers.forEach(watcher -> watcher.accept(address));
    }

    @Override
    public boolean awaitsFailovers() {
        return !failoverWatchers.isEmpty();
    }

    @Override
    public boolean hasLeases() {
        return !leases.isEmpty() && shutdown() == null;
    }

    @Override
    public void tick() {
        noticeClosedClient();
    }

    private void noticeClosedClient() {
        if (!clientClosed.get() && link.isClientClosed() && !clientClosed.getAndSet(true)) {
            waits.forEach(abort -> abort.accept(LockException.clientClosed()));
        }
    }

    /** Ends the waits, lets the releases finish, and closes the connections. It blocks. */
    void close() {
        closing = true;
        waits.forEach(abort -> abort.accept(LockException.locksClosed()));
        closed = true;
        Tasks.await(Command.ANSWER_TIME, Tasks.all(List.copyOf(releases)));

        // The program closes its client next, and Lettuce warns of connections that are still closing.
        Tasks.await(Command.ANSWER_TIME, link.close());
    }
}
