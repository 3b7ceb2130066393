package redislock;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.lettuce.core.RedisChannelHandler;
import io.lettuce.core.RedisConnectionStateListener;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.output.CommandOutput;
import io.lettuce.core.protocol.AsyncCommand;
import io.lettuce.core.protocol.Command;
import io.lettuce.core.protocol.CommandArgs;
import io.lettuce.core.protocol.ProtocolKeyword;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/** A connection of Lettuce, without its reconnects and timeouts. */
class LettuceWire implements Driver.Wire {
    private final StatefulRedisConnection<String, String> connection;
    private final Function<Throwable, LockException> translate;

    LettuceWire(
            StatefulRedisConnection<String, String> connection,
            Function<Throwable, LockException> translate,
            Runnable ended) {
        this.connection = connection;
        this.translate = translate;
        connection.setTimeout(Duration.ZERO);

        // `ended` closes the connection, before Lettuce can connect again and repeat its commands.
        connection.addListener(new RedisConnectionStateListener() {
            @Override
            public void onRedisDisconnected(RedisChannelHandler<?, ?> handler) {
                ended.run();
            }
        });
        if (!connection.isOpen()) {
            ended.run();
        }
    }

    @Override
    public void send(List<String> command, CompletableFuture<@Nullable Object> reply) {
        var request = prepare(command, reply);

        try {
            connection.dispatch(request);
        } catch (RuntimeException error) {
            request.completeExceptionally(error);
        }
    }

    @Override
    public void sendAll(List<Driver.Request> batch) {
        var requests = new ArrayList<AsyncCommand<String, String, Object>>(batch.size());
        for (Driver.Request each : batch) {
            requests.add(prepare(each.command(), each.reply()));
        }

        try {
            connection.dispatch(requests);
        } catch (RuntimeException error) {
            requests.forEach(request -> request.completeExceptionally(error));
        }
    }

    private AsyncCommand<String, String, Object> prepare(
            List<String> command, CompletableFuture<@Nullable Object> reply) {
        var request = request(command);
        request.whenComplete((value, error) -> {
            if (error == null) {
                reply.complete(value);
            } else {
                reply.completeExceptionally(translate.apply(error));
            }
        });
        return request;
    }

    @Override
    public CompletableFuture<?> close() {
        boolean closed = connection instanceof RedisChannelHandler<?, ?> handler && handler.isClosed();
        return closed ? CompletableFuture.completedFuture(null) : connection.closeAsync();
    }

    /** A command to ask the client's options about. It is never sent. */
    static AsyncCommand<String, String, Object> sampleCommand() {
        return request(List.of("LOCK.REENTER"));
    }

    private static AsyncCommand<String, String, Object> request(List<String> command) {
        var args = new CommandArgs<>(StringCodec.UTF8);
        for (String word : command.subList(1, command.size())) {
            args.add(word.getBytes(UTF_8));
        }

        return new AsyncCommand<>(new Command<>(new Keyword(command.get(0)), new Output(), args));
    }

    /** Before 6.5, Lettuce asks a keyword for its {@code name()}; later versions use {@code toString()}. */
    private record Keyword(String word) implements ProtocolKeyword {
        @Override
        public byte[] getBytes() {
            return word.getBytes(UTF_8);
        }

        @Override
        @SuppressWarnings("deprecation")
        public String name() {
            return word;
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
            // Lettuce passes on every reply but the status QUEUED, which must not look like Null.
            super(StringCodec.UTF8, "QUEUED");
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
            if (size > 0) {
                unfinished.push(new Array(new ArrayList<>(), size));
            } else {
                add(size == 0 ? List.of() : null);
            }
        }

        private void add(@Nullable Object value) {
            Array array = unfinished.peek();
            if (array == null) {
                output = value;
                return;
            }

            array.items.add(value);
            if (array.items.size() == array.size) {
                add(unfinished.pop().items);
            }
        }
    }
}
