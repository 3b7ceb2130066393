package redislock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.CompletableFuture.completedFuture;

import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import redis.clients.jedis.Connection;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.exceptions.JedisDataException;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.util.JedisClusterCRC16;
import redis.clients.jedis.util.Pool;

/** Connects with the factory of a Jedis pool. It borrows nothing, so a pool that is in full use delays no renewal. */
record JedisDriver(Object client) implements Driver {
    @Override
    public Wire connect(String address, Runnable ended) throws Exception {
        Pool<?> pool = pool(address);
        if (pool.isClosed()) throw new IllegalStateException("the Jedis client is closed");
        Object made = pool.getFactory().makeObject().getObject();
        var wire = new Duplex(this, made instanceof Jedis jedis ? jedis.getConnection() : (Connection) made, ended);
        wire.connection.setTimeoutInfinite();
        Tasks.WORKERS.execute(wire::read);
        return wire;
    }

    private Pool<?> pool(String address) {
        if (client instanceof Pool<?> pool) return pool;
        if (call("getPool") instanceof Pool<?> pool) return pool;
        if (call("getClusterNodes") instanceof Map<?, ?> nodes) {
            if (nodes.get(address) instanceof Pool<?> pool) return pool;
            refresh();
            throw LockException.noAnswer("Jedis does not know the node " + address + " yet", null);
        }
        if (call("getPrimaryNodesConnectionMap") instanceof Map<?, ?> primary) {
            return (Pool<?>) primary.values().iterator().next();
        }
        throw new IllegalArgumentException(client.getClass().getName() + " has no pool: pass Jedis's RedisClient");
    }

    /** Jedis's clients share no interface for their pools, and each major version has other classes. */
    private @Nullable Object call(String method) {
        try {
            return client.getClass().getMethod(method).invoke(client);
        } catch (NoSuchMethodException otherClient) {
            return null;
        } catch (ReflectiveOperationException error) {
            throw translate(Objects.requireNonNullElse(error.getCause(), error));
        }
    }

    @Override
    public List<String> nodes() {
        if (!(call("getClusterNodes") instanceof Map<?, ?> nodes)) return List.of(ANY);
        return nodes.keySet().stream().map(Object::toString).toList();
    }

    @Override
    public void refresh() {
        call("refreshClusterTopology");
    }

    @Override
    public int slot(String key) {
        return JedisClusterCRC16.getSlot(key.getBytes(UTF_8));
    }

    @Override
    public LockException translate(Throwable error) {
        if (error instanceof JedisDataException) return LockException.ofServer(error.getMessage());
        if (error instanceof JedisException) return LockException.noAnswer(error.toString(), error);
        return LockException.of(error);
    }

    private static @Nullable Object plain(@Nullable Object reply) {
        if (reply instanceof byte[] text) return new String(text, UTF_8);
        if (!(reply instanceof List<?> items)) return reply;
        return items.stream()
                .flatMap(it -> it instanceof Map.Entry<?, ?> e ? Stream.of(e.getKey(), e.getValue()) : Stream.of(it))
                .map(JedisDriver::plain)
                .toList();
    }

    /** Jedis blocks and ignores interrupts. So one thread reads all the time, and sees at once when the socket ends. */
    private static final class Duplex implements Wire {
        /** So many bytes fit into the buffer of a socket, so writing them does not block. */
        private static final int BUFFER = 4096;

        private final JedisDriver driver;
        private final Connection connection;
        private final Runnable ended;
        private final Queue<CompletableFuture<@Nullable Object>> replies = new ConcurrentLinkedQueue<>();
        private List<byte[][]> unsent = new ArrayList<>();
        /** The last write. Each write begins after the one before it. */
        private CompletableFuture<?> written = completedFuture(null);
        private volatile boolean closed;

        Duplex(JedisDriver driver, Connection connection, Runnable ended) {
            this.driver = driver;
            this.connection = connection;
            this.ended = ended;
        }

        @Override
        public synchronized void send(List<String> command, CompletableFuture<@Nullable Object> reply) {
            byte[][] words = command.stream().map(word -> word.getBytes(UTF_8)).toArray(byte[][]::new);
            boolean fits = replies.isEmpty() && Stream.of(words).mapToLong(word -> word.length + 8).sum() < BUFFER;
            replies.add(reply);
            unsent.add(words);
            if (unsent.size() == 1) written = written.thenRunAsync(this::write, fits ? Runnable::run : Tasks.WORKERS);
        }

        private synchronized List<byte[][]> takeUnsent() {
            var taken = unsent;
            unsent = new ArrayList<>();
            return taken;
        }

        private void write() {
            if (closed) return; // Jedis would connect again
            try {
                for (byte[][] words : takeUnsent()) {
                    connection.sendCommand(() -> words[0], Arrays.copyOfRange(words, 1, words.length));
                }
                connection.getMany(0); // flushes
            } catch (RuntimeException broken) {
                closed = true;
                Tasks.WORKERS.execute(ended);
            }
        }

        void read() {
            try {
                while (true) {
                    try {
                        Object reply = plain(connection.getUnflushedObject());
                        replies.remove().complete(reply);
                    } catch (JedisDataException error) {
                        replies.remove().completeExceptionally(driver.translate(error));
                    }
                }
            } catch (RuntimeException broken) {
                ended.run();
            }
        }

        @Override
        public synchronized CompletableFuture<?> close() {
            closed = true;
            return Tasks.within(1000, written).whenCompleteAsync((done, stuck) -> {
                try {
                    if (stuck == null) connection.disconnect();
                    else connection.forceDisconnect();
                } catch (IOException | JedisException broken) {
                    // The socket is closed all the same.
                }
            }, Tasks.WORKERS);
        }
    }
}
