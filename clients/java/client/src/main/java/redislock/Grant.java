package redislock;

import org.jspecify.annotations.Nullable;

/**
 * A lease as the server has confirmed it. Times are those of the {@link Clock}.
 *
 * @param fence the fencing token
 * @param ttl the length of the lease; zero if it is unknown
 * @param began a time at which the lease had not begun yet
 * @param deadline until when the holder may rely on it
 * @param server the address of the server that confirmed it
 * @param channel the connection that carried the confirmation, unless it came from a mailbox
 */
record Grant(
        long fence,
        long ttl,
        double began,
        double deadline,
        String server,
        @Nullable Channel channel) {
    /** A call gives up after this many grants that were over. One pause of the process explains only one of them. */
    static final int MOST_LATE = 5;

    /** A grant in the reply to a request or a renewal. */
    static Grant of(long fence, long ttl, Channel.Reply reply, Node node) {
        double deadline = Clock.deadline(reply.asked(), ttl);
        return new Grant(fence, ttl, reply.asked(), deadline, node.address, reply.channel());
    }

    /**
     * A grant in a mailbox. Its lease is counted from the read, which may have blocked for a while.
     *
     * <p>A replica's copy has drifted since the lease began. So the drift allowance is that of the whole ttl, even if
     * the grant has spent a part of it in the mailbox. If that leaves no time, the grant needs a renewal.
     */
    static Grant of(Mailbox.Granted outcome, long ttl, Node node) {
        double began = outcome.asked() + outcome.lease() - ttl;
        double deadline = Math.min(Clock.deadline(began, ttl), Clock.deadline(outcome.asked(), outcome.lease()));

        long knownTtl = Clock.now() < deadline ? ttl : 0;
        return new Grant(outcome.fence(), knownTtl, began, deadline, node.address, null);
    }

    /** The owner holds the lock, but only a renewal can tell for how long. */
    static Grant unconfirmed(Node node) {
        return new Grant(0, 0, 0, 0, node.address, null);
    }

    /** Whether the lease may have ended already: by its deadline, or with the connection of its session. */
    boolean isOver(boolean hasSession) {
        boolean hasLostSession = hasSession && channel != null && channel.isClosed();
        return hasLostSession || Clock.now() >= deadline;
    }
}
