package redislock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.CompletableFuture.completedFuture;

import java.io.IOException;
import java.net.Socket;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.jspecify.annotations.Nullable;
import redis.clients.jedis.Connection;
import redis.clients.jedis.exceptions.JedisDataException;
import redis.clients.jedis.exceptions.JedisException;

/**
 * A connection of Jedis that many threads can use at once. Jedis blocks and ignores interrupts. So one thread reads all
 * the time, and sees at once when the socket ends.
 */
final class JedisWire implements Driver.Wire {
    /** So many bytes fit into the buffer of a socket, so writing them does not block. */
    private static final int BUFFER = 4096;

    private final Connection connection;
    private final Runnable ended;
    private final Queue<CompletableFuture<@Nullable Object>> replies = new ConcurrentLinkedQueue<>();
    private List<byte[][]> unsent = new ArrayList<>();

    /** The last write. Each write begins after the one before it. */
    private CompletableFuture<?> written = completedFuture(null);

    private volatile boolean closed;

    private JedisWire(Connection connection, Runnable ended) {
        this.connection = connection;
        this.ended = ended;
    }

    /** Fails if this Jedis lacks what {@link #disconnect} needs. */
    static void checkLibrary() {
        Reflection.field(Connection.class, "socket", Socket.class);
    }

    static JedisWire start(Connection connection, Runnable ended) {
        connection.setTimeoutInfinite();
        var wire = new JedisWire(connection, ended);
        Tasks.WORKERS.execute(wire::read);
        return wire;
    }

    @Override
    public void send(List<String> command, CompletableFuture<@Nullable Object> reply) {
        sendAll(List.of(new Driver.Request(command, reply)));
    }

    @Override
    public synchronized void sendAll(List<Driver.Request> batch) {
        boolean wasIdle = replies.isEmpty();
        boolean isWriteScheduled = !unsent.isEmpty();

        long size = 0;
        for (Driver.Request request : batch) {
            size += enqueue(request);
        }

        if (!isWriteScheduled) {
            boolean cannotBlock = wasIdle && size < BUFFER;
            written = written.thenRunAsync(this::write, cannotBlock ? Runnable::run : Tasks.WORKERS);
        }
    }

    /** Returns about how many bytes the command has. */
    private long enqueue(Driver.Request request) {
        var words = new byte[request.command().size()][];
        long size = 0;
        for (int i = 0; i < words.length; i++) {
            words[i] = request.command().get(i).getBytes(UTF_8);
            size += words[i].length + 8;
        }

        replies.add(request.reply());
        unsent.add(words);
        return size;
    }

    private synchronized List<byte[][]> takeUnsent() {
        List<byte[][]> taken = unsent;
        unsent = new ArrayList<>();
        return taken;
    }

    private void write() {
        try {
            for (byte[][] words : takeUnsent()) {
                if (closed) {
                    // Jedis would connect again.
                    return;
                }
                connection.sendCommand(() -> words[0], Arrays.copyOfRange(words, 1, words.length));
            }

            // This flushes, and reads nothing.
            connection.getMany(0);
        } catch (RuntimeException broken) {
            closed = true;
            Tasks.WORKERS.execute(ended);
        }
    }

    private void read() {
        try {
            while (true) {
                readReply();
            }
        } catch (RuntimeException broken) {
            ended.run();
        }
    }

    private void readReply() {
        try {
            Object reply = plain(connection.getUnflushedObject());
            replies.remove().complete(reply);
        } catch (JedisDataException error) {
            replies.remove().completeExceptionally(LockException.ofServer(error.getMessage()));
        }
    }

    private static @Nullable Object plain(@Nullable Object reply) {
        if (reply instanceof byte[] text) {
            return new String(text, UTF_8);
        }
        if (!(reply instanceof List<?> items)) {
            return reply;
        }

        var flat = new ArrayList<@Nullable Object>(items.size());
        for (Object item : items) {
            if (item instanceof Map.Entry<?, ?> entry) {
                flat.add(plain(entry.getKey()));
                flat.add(plain(entry.getValue()));
            } else {
                flat.add(plain(item));
            }
        }
        return flat;
    }

    @Override
    public synchronized CompletableFuture<?> close() {
        closed = true;
        return Tasks.within(1000, written).whenCompleteAsync((done, stuck) -> disconnect(stuck != null), Tasks.WORKERS);
    }

    private void disconnect(boolean writeIsStuck) {
        try {
            if (writeIsStuck) {
                // disconnect() would flush first, and Jedis 5 has no forceDisconnect().
                Reflection.read(connection, "socket", Socket.class).close();
            } else {
                connection.disconnect();
            }
        } catch (IOException | JedisException broken) {
            // The socket is closed all the same.
        }
    }
}
