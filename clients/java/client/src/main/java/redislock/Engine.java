package redislock;

import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/** What all locks of one {@link Locks} share: the link to the servers, and the work that is under way. */
final class Engine implements Link.Observer {
    final Log log = new Log();
    final Retries retries = new Retries();
    final Link link;

    private final Driver driver;
    private final Set<Consumer<LockException>> waits = ConcurrentHashMap.newKeySet();
    private final Set<Consumer<String>> failoverWatchers = ConcurrentHashMap.newKeySet();
    private final Set<CompletableFuture<?>> releases = ConcurrentHashMap.newKeySet();
    private final AtomicBoolean clientClosed = new AtomicBoolean();
    private volatile boolean closing;

    Engine(Driver driver) {
        this.driver = driver;
        this.link = new Link(driver, log, this);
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

    /** Makes {@link #close} wait for a release. */
    <T> CompletableFuture<T> registerRelease(CompletableFuture<T> release) {
        releases.add(release);
        release.whenComplete((held, error) -> releases.remove(release));
        return release;
    }

    boolean isClosing() {
        return closing;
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
    public void tick() {
        noticeClosedClient();
    }

    private void noticeClosedClient() {
        if (!clientClosed.get() && driver.isClosed() && !clientClosed.getAndSet(true)) {
            waits.forEach(abort -> abort.accept(LockException.clientClosed()));
        }
    }

    /** Ends the waits, lets the releases finish, and closes the connections. It blocks. */
    void close() {
        closing = true;
        waits.forEach(abort -> abort.accept(LockException.locksClosed()));
        awaitBriefly(Tasks.all(List.copyOf(releases)));

        // The program closes its client next, and Lettuce warns of connections that are still closing.
        awaitBriefly(link.close());
    }

    private static void awaitBriefly(CompletableFuture<Void> work) {
        Tasks.within(Command.ANSWER_TIME, work).exceptionally(error -> null).join();
    }
}
