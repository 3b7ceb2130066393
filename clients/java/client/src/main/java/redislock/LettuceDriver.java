package redislock;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.lettuce.core.RedisChannelHandler;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisCommandExecutionException;
import io.lettuce.core.RedisCommandTimeoutException;
import io.lettuce.core.RedisConnectionStateListener;
import io.lettuce.core.RedisException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.SlotHash;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.output.CommandOutput;
import io.lettuce.core.protocol.AsyncCommand;
import io.lettuce.core.protocol.Command;
import io.lettuce.core.protocol.CommandArgs;
import io.lettuce.core.protocol.ProtocolKeyword;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** Connects with Lettuce's RedisClient or RedisClusterClient. */
record LettuceDriver(Object client) implements Driver {
    @Override
    public Wire connect(String address, Runnable ended) throws ReflectiveOperationException {
        if (!(client instanceof RedisClusterClient cluster)) return wire(((RedisClient) client).connect(), ended);
        // A connection of the cluster client would open several sockets, and move commands between them.
        var firstUri = RedisClusterClient.class.getDeclaredMethod("getFirstUri");
        firstUri.setAccessible(true); // it is protected, and the URIs of the nodes lack the password
        int colon = address.lastIndexOf(':');
        var uri = RedisURI.builder((RedisURI) firstUri.invoke(cluster))
                .withHost(address.substring(0, colon))
                .withPort(Integer.parseInt(address.substring(colon + 1)));
        var node = RedisClient.create(cluster.getResources(), uri.build());
        try {
            node.setOptions(cluster.getOptions());
            return wire(node.connect(), () -> {
                ended.run();
                Tasks.WORKERS.execute(node::shutdownAsync);
            });
        } catch (RuntimeException error) {
            node.shutdownAsync();
            throw error;
        }
    }

    private Wire wire(StatefulRedisConnection<String, String> connection, Runnable ended) {
        connection.setTimeout(Duration.ZERO);
        // `ended` closes the connection, before Lettuce can connect again and repeat its commands.
        connection.addListener(new RedisConnectionStateListener() {
            @Override
            public void onRedisDisconnected(RedisChannelHandler<?, ?> handler) {
                ended.run();
            }
        });
        if (!connection.isOpen()) ended.run();
        return new Wire() {
            @Override
            public void send(List<String> command, CompletableFuture<@Nullable Object> reply) {
                var request = request(command);
                request.whenComplete((value, error) -> {
                    if (error == null) reply.complete(value);
                    else reply.completeExceptionally(translate(error));
                });
                connection.dispatch(request);
            }

            @Override
            public CompletableFuture<?> close() {
                boolean closed = connection instanceof RedisChannelHandler<?, ?> handler && handler.isClosed();
                return closed ? CompletableFuture.completedFuture(null) : connection.closeAsync();
            }
        };
    }

    private static AsyncCommand<String, String, Object> request(List<String> command) {
        var args = new CommandArgs<>(StringCodec.UTF8);
        for (String word : command.subList(1, command.size())) args.add(word.getBytes(UTF_8));
        return new AsyncCommand<>(new Command<>(new Keyword(command.get(0)), new Output(), args)) {
            @Override
            public boolean completeExceptionally(Throwable error) {
                // A fixed timeout in the client's options would end each longer wait.
                return !(error instanceof RedisCommandTimeoutException) && super.completeExceptionally(error);
            }
        };
    }

    @Override
    public List<String> nodes() {
        if (!(client instanceof RedisClusterClient cluster)) return List.of(ANY);
        return cluster.getPartitions().stream().map(it -> it.getUri().getHost() + ":" + it.getUri().getPort()).toList();
    }

    @Override
    public void refresh() {
        if (client instanceof RedisClusterClient cluster) cluster.refreshPartitions();
    }

    @Override
    public int slot(String key) {
        return SlotHash.getSlot(key.getBytes(UTF_8));
    }

    @Override
    public LockException translate(Throwable error) {
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (cause instanceof RedisCommandExecutionException) return LockException.ofServer(cause.getMessage());
        }
        return error instanceof RedisException || error instanceof IOException || error instanceof CancellationException
                ? LockException.noAnswer(error.toString(), error)
                : LockException.of(error);
    }

    private record Keyword(String word) implements ProtocolKeyword {
        @Override
        public byte[] getBytes() {
            return word.getBytes(UTF_8);
        }

        @Override
        public String toString() {
            return word;
        }
    }

    /** Takes a reply of any shape. */
    private static final class Output extends CommandOutput<String, String, Object> {
        private record Array(List<@Nullable Object> items, int size) {}

        private final Deque<Array> unfinished = new ArrayDeque<>(2);

        Output() {
            super(StringCodec.UTF8, null);
        }

        @Override
        public void set(@Nullable ByteBuffer text) {
            add(text == null ? null : codec.decodeValue(text));
        }

        @Override
        public void set(long number) {
            add(number);
        }

        @Override
        public void set(double number) {
            add(number);
        }

        @Override
        public void set(boolean truth) {
            add(truth);
        }

        @Override
        public void multi(int size) {
            if (size > 0) unfinished.push(new Array(new ArrayList<>(), size));
            else add(size == 0 ? List.of() : null);
        }

        private void add(@Nullable Object value) {
            Array array = unfinished.peek();
            if (array == null) {
                output = value;
                return;
            }
            array.items.add(value);
            if (array.items.size() == array.size) add(unfinished.pop().items);
        }
    }
}
