package redislock;

import java.time.Duration;
import java.time.Instant;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;

/** The locks of one server or cluster. Make one for the program, and share it between threads. */
public final class Locks implements AutoCloseable {
    private final Link link;
    private final LockOptions options;
    private final Holds holds = new Holds();

    private Locks(Driver driver, LockOptions options) {
        this.link = new Link(driver);
        this.options = Objects.requireNonNull(options, "options");
    }

    /**
     * Takes the program's client: Lettuce's RedisClient or RedisClusterClient, or a client or pool of Jedis. It opens
     * connections with that client's settings when they are needed.
     */
    public static Locks of(Object client) {
        return of(client, LockOptions.defaults());
    }

    /** The same as {@link #of(Object)}, with other default options. */
    public static Locks of(Object client, LockOptions options) {
        Objects.requireNonNull(client, "client");
        // With an overload for each library, javac and Spring would need both libraries to read this class.
        for (Class<?> type = client.getClass(); type != null; type = type.getSuperclass()) {
            switch (type.getName()) {
                case "io.lettuce.core.RedisClient", "io.lettuce.core.cluster.RedisClusterClient":
                    return new Locks(new LettuceDriver(client), options);
                case "redis.clients.jedis.UnifiedJedis", "redis.clients.jedis.util.Pool":
                    return new Locks(new JedisDriver(client), options);
                default:
            }
        }
        throw new IllegalArgumentException("Locks can't open connections with a " + client.getClass().getName()
                + ": pass the RedisClient or RedisClusterClient of Lettuce or Jedis, a JedisPool, or"
                + " getRequiredNativeClient() of Spring's LettuceConnectionFactory");
    }

    /** The default options, as the start for others: {@code locks.options().limit(20)}. */
    public LockOptions options() {
        return options;
    }

    /** An exclusive lock that belongs to the thread that takes it. */
    public ServerLock getLock(String key) {
        return getLock(key, options.shared(false));
    }

    /** A lock with other options. Its methods say how long to wait, not the options. */
    public ServerLock getLock(String key, LockOptions options) {
        return new ServerLock(link, holds, key, options);
    }

    /** A lock for many readers or one writer. */
    public ServerLock.ReadWrite getReadWriteLock(String key) {
        return new ServerLock.ReadWrite(getLock(key, options.shared(true)), getLock(key));
    }

    /** Waits for a lock, with the default options. */
    public Lease acquire(String key) throws InterruptedException {
        return acquire(key, options);
    }

    /** Waits for a lock, for this time at most. */
    public Lease acquire(String key, Duration wait) throws InterruptedException {
        return acquire(key, options.waitFor(wait));
    }

    /**
     * Waits in the server's line. Throws a {@link LockNotGrantedException} when the time is over, and another {@link
     * LockException} if the request fails. Each call is a new owner, so calls don't nest.
     */
    public Lease acquire(String key, LockOptions options) throws InterruptedException {
        if (Thread.interrupted()) throw new InterruptedException();
        var request = new Acquisition(link, key, Origin.newOwner(), options);
        return new Lease(request, request.awaitGrant());
    }

    /** Asks for a lock without blocking, with the default options. */
    public CompletableFuture<Lease> acquireAsync(String key) {
        return acquireAsync(key, options);
    }

    /** Asks for a lock without blocking. To end the wait, cancel this future, not one that is derived from it. */
    public CompletableFuture<Lease> acquireAsync(String key, LockOptions options) {
        var request = new Acquisition(link, key, Origin.newOwner(), options);
        var result = new CompletableFuture<Lease>();
        var grant = request.start();
        // The program's callbacks may block, so they must not run on the thread that reads the replies.
        grant.thenApply(reply -> new Lease(request, reply)).whenCompleteAsync((lease, error) -> {
            if (error != null) result.completeExceptionally(LockException.of(error));
            else if (!result.complete(lease)) lease.closeAsync();
        }, Tasks.WORKERS);
        result.whenComplete((lease, error) -> {
            if (grant.cancel(false)) request.withdraw();
        });
        return result;
    }

    /** Continues a lease after {@link Lease#handOver}, in any process, or throws a {@link LockLostException}. */
    public Lease takeOver(String key, String owner, LockOptions options) {
        var request = new Acquisition(link, key, owner, options);
        var reply = Tasks.join(request.confirm());
        if (reply.value() == null) throw new LockLostException(key, Instant.now(), Lease.NOT_HELD, null);
        return new Lease(request, reply);
    }

    /** Closes its own connections, not the program's client. Waits fail, and leases that are still held lapse. */
    @Override
    public void close() {
        link.close();
    }
}
