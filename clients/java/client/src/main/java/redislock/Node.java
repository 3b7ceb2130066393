package redislock;

import java.util.EnumMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/** The connections to one server, and the mailbox there. What happens to one node does not affect the others. */
final class Node {
    /** What a shared connection is for. */
    enum Use {
        /** Requests, renewals and releases of all threads. */
        COMMON,
        /** Guarded commands, which may be slow, and leases that are bound to their connection. */
        SESSION,
        /** Commands for a slot that this node imports. Each follows an ASKING. */
        IMPORT
    }

    /** For how many milliseconds the tries of a user without +lock.next don't ask for a mailbox again. */
    private static final int RECHECK_TIME = 60_000;

    /** A node is suspected after this many milliseconds of silence, long before its commands fail. */
    private static final int SUSPICIOUS_SILENCE = 1000;

    /** With the setting {@code replicas}, each request without VIA blocks its connection until they confirm it. */
    private static final int DIRECT_REQUESTS = 2;

    private static final int SESSION_REQUESTS = 16;
    private static final int MAILBOX_TRIES = 250;

    final String address;

    /**
     * Paces the requests for SESSION locks. The renewal that binds such a lease can't share a confirmation, so in a
     * burst most of the short first leases would expire before it.
     */
    final Throttle sessionRequests = new Throttle(SESSION_REQUESTS);

    /** Paces the tries with VIA. Renewals get ahead of a burst, and the replicas can confirm each batch in time. */
    final Throttle mailboxTries = new Throttle(MAILBOX_TRIES);

    /** What the program's requests have shown of this server, for health checks. */
    final HealthCheck.Sample sample = new HealthCheck.Sample();

    private final AtomicInteger directRequests = new AtomicInteger();
    private final Supplier<Driver> drivers;
    private final Set<Channel> channels = ConcurrentHashMap.newKeySet();
    private final Map<Use, Channel> shared = new EnumMap<>(Use.class);

    /**
     * The connections that {@link #shared} had before. A server that runs one slow command after another may
     * leave no time for a handshake, so a connection that has timed out is kept until its replacement has connected.
     */
    private final Map<Use, @Nullable Channel> previous = new EnumMap<>(Use.class);

    private volatile @Nullable Mailbox mailbox;
    private boolean closed;

    Node(Supplier<Driver> drivers, String address) {
        this.drivers = drivers;
        this.address = address;
    }

    synchronized Channel channel(Use use) {
        Channel connected = lastConnected(use);
        if (connected != null && connected.isUsable()) {
            Channel replacement = shared.put(use, connected);
            if (replacement != connected) {
                replacement.retire();
            }
            return connected;
        }

        Channel channel = shared.get(use);
        if (channel == null || !channel.isUsable()) {
            channel = openChannel();
            shared.put(use, channel);
            previous.put(use, connected);
        }
        return channel;
    }

    private synchronized @Nullable Channel lastConnected(Use use) {
        Channel channel = shared.get(use);
        return channel != null && channel.hasConnected() ? channel : previous.get(use);
    }

    /** A connection for a command that blocks. The caller closes it. */
    synchronized Channel openChannel() {
        if (closed) {
            throw LockException.noAnswer("the connections to " + address + " were closed", null);
        }

        var channel = new Channel(drivers.get(), address);
        channels.add(channel);
        channel.disconnected().thenRun(() -> channels.remove(channel));
        return channel;
    }

    /** Counts a request without VIA. Returns false if it should use the mailbox, because requests pile up. */
    boolean beginDirectRequest() {
        if (mailbox != null && mailbox.isAlive()) {
            return false;
        }
        return directRequests.getAndUpdate(count -> Math.min(count + 1, DIRECT_REQUESTS)) < DIRECT_REQUESTS;
    }

    void endDirectRequest() {
        directRequests.decrementAndGet();
    }

    boolean hasOpenMailbox() {
        return mailbox != null && mailbox.isOpen();
    }

    /** Whether the user has just been refused a mailbox. Each further attempt would open another connection. */
    boolean deniesMailboxes() {
        return mailbox != null && mailbox.wasDeniedWithin(RECHECK_TIME);
    }

    /** The mailbox of this server. It is opened if there is none. */
    Mailbox mailbox() {
        Mailbox fresh;
        synchronized (this) {
            if (mailbox != null && mailbox.keepOpen()) {
                return mailbox;
            }
            fresh = new Mailbox(this);
            mailbox = fresh;
        }

        fresh.open();
        return fresh;
    }

    /**
     * Returns false if the node has no connections left.
     *
     * @param hasLeases keeps the common connection open: a server at maxclients would accept no new one
     */
    boolean maintain(boolean hasLeases) {
        Channel common = lastConnected(Use.COMMON);
        channels.forEach(channel -> channel.maintain(hasLeases && channel == common));
        return !channels.isEmpty();
    }

    boolean isSilent() {
        return isSilentFor(SUSPICIOUS_SILENCE);
    }

    synchronized boolean isSilentFor(double time) {
        return shared.values().stream().anyMatch(channel -> channel.isSilentFor(time))
                || (mailbox != null && mailbox.isOverdueBy(time));
    }

    boolean isInMemory() {
        return drivers.get() instanceof BackendDriver;
    }

    /** Lets new commands and the waiters move to new connections. Bound leases keep theirs. */
    void retireConnections() {
        channels.forEach(Channel::retire);

        if (mailbox != null) {
            mailbox.abandon(LockException.noAnswer("the program has replaced its client", null));
        }
    }

    /** Fails all commands and waits at this server. Completes when the sockets are closed. */
    CompletableFuture<Void> close() {
        synchronized (this) {
            closed = true;
        }

        if (mailbox != null) {
            mailbox.abandon(LockException.noAnswer("the connections to " + address + " were closed", null));
        }

        List<Channel> all = List.copyOf(channels);
        all.forEach(Channel::close);
        return Tasks.all(all.stream().map(Channel::disconnected).toList());
    }
}
