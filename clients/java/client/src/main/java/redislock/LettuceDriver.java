package redislock;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisCommandExecutionException;
import io.lettuce.core.RedisConnectionStateListener;
import io.lettuce.core.RedisException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.TimeoutOptions;
import io.lettuce.core.api.StatefulConnection;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.SlotHash;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import io.lettuce.core.resource.ClientResources;
import java.io.IOException;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/** Connects with the settings of Lettuce's RedisClient or RedisClusterClient. */
final class LettuceDriver implements Driver {
    private final AbstractRedisClient client;
    private final AtomicBoolean shutDown;

    /** The URIs that the program gave its client. They have the password, the database and the TLS settings. */
    private final List<RedisURI> uris = new ArrayList<>();

    private final Map<String, RedisURI> sentinels = new LinkedHashMap<>();

    LettuceDriver(Object client) {
        this.client = (AbstractRedisClient) client;
        if (!Reflection.hasMethod(StatefulConnection.class, "addListener", RedisConnectionStateListener.class)) {
            throw new IllegalArgumentException("this Lettuce is too old: redislock needs Lettuce 6.3 or later");
        }

        // Lettuce has no getters for these.
        shutDown = Reflection.read(client, "shutdown", AtomicBoolean.class);
        if (shutDown == null) {
            throw new IllegalArgumentException("this client is a mock or a proxy" + FOR_TESTS);
        }

        if (client instanceof RedisClusterClient) {
            Iterable<?> seeds = Reflection.read(client, "initialUris", Iterable.class);
            seeds.forEach(uri -> uris.add((RedisURI) uri));
        } else {
            uris.add(requireAddress(Reflection.read(client, "redisURI", RedisURI.class)));
            for (RedisURI sentinel : uris.get(0).getSentinels()) {
                sentinels.put("Sentinel " + address(sentinel), sentinel);
            }
        }
    }

    private static RedisURI requireAddress(RedisURI uri) {
        if (uri.getHost() == null
                && uri.getSocket() == null
                && uri.getSentinels().isEmpty()) {
            throw new IllegalArgumentException("this RedisClient has no address: make it with RedisClient.create(uri)");
        }
        return uri;
    }

    private static String address(RedisURI uri) {
        return uri.getSocket() != null ? uri.getSocket() : uri.getHost() + ":" + uri.getPort();
    }

    @Override
    public Topology topology(Consumer<String> replaced) {
        if (client instanceof RedisClusterClient) {
            List<String> seeds = uris.stream().map(LettuceDriver::address).toList();
            return new ClusterTopology(
                    this, () -> seeds, () -> {}, key -> SlotHash.getSlot(key.getBytes(UTF_8)), replaced);
        }
        if (sentinels.isEmpty()) {
            return Topology.SINGLE;
        }

        String name = uris.get(0).getSentinelMasterId();
        return new SentinelTopology(this, this::subscribe, name, List.copyOf(sentinels.keySet()), replaced);
    }

    @Override
    public Wire connect(String address, Runnable ended) {
        RedisURI uri = uri(address);
        if (client instanceof RedisClient own && !limitsCommands() && !isClosed() && !isDisposed()) {
            return new LettuceWire(uri == uris.get(0) ? own.connect() : own.connect(uri), this::translate, ended);
        }

        var standIn = new StandIn();
        try {
            var connection = standIn.redis.connect(uri);
            return new LettuceWire(connection, this::translate, ended) {
                @Override
                public CompletableFuture<?> close() {
                    return super.close().whenCompleteAsync((done, error) -> standIn.shutDown(), Tasks.WORKERS);
                }
            };
        } catch (RuntimeException error) {
            standIn.shutDown();
            throw error;
        }
    }

    /** Whether the program's client has a limit that a single connection can't turn off. See {@link WithoutLimits}. */
    private boolean limitsCommands() {
        return client.getOptions().getRequestQueueSize() != Integer.MAX_VALUE || hasFixedTimeout();
    }

    private boolean hasFixedTimeout() {
        TimeoutOptions timeouts = client.getOptions().getTimeoutOptions();
        return timeouts.isTimeoutCommands() && !timeouts.isApplyConnectionTimeout();
    }

    private RedisURI uri(String address) {
        RedisURI given = uris.get(0);
        if (sentinels.containsKey(address)) {
            return sentinels.get(address);
        }
        if (sentinels.isEmpty() && client instanceof RedisClient) {
            return given;
        }

        int colon = address.lastIndexOf(':');
        return RedisURI.builder(given)
                .withHost(address.substring(0, colon))
                .withPort(Integer.parseInt(address.substring(colon + 1)))
                .build();
    }

    private Runnable subscribe(String sentinel, Runnable onEvent, String... events) {
        var standIn = new StandIn();
        try {
            var connection = standIn.redis.connectPubSub(uri(sentinel));
            connection.addListener(new RedisPubSubAdapter<>() {
                @Override
                public void subscribed(String channel, long count) {
                    // Something may have happened just before.
                    onEvent.run();
                }

                @Override
                public void message(String channel, String message) {
                    onEvent.run();
                }
            });
            connection.async().subscribe(events);
            return standIn::shutDown;
        } catch (RuntimeException error) {
            standIn.shutDown();
            throw error;
        }
    }

    @Override
    public double timeout() {
        long shortest = uris.get(0).getTimeout().toMillis();

        if (hasFixedTimeout()) {
            var source = client.getOptions().getTimeoutOptions().getSource();
            long fixed = source.getTimeUnit().toMillis(source.getTimeout(LettuceWire.sampleCommand()));
            if (fixed > 0 && (fixed < shortest || shortest == 0)) {
                shortest = fixed;
            }
        }
        return shortest > 0 ? shortest : Double.POSITIVE_INFINITY;
    }

    @Override
    public boolean waitsForConnection() {
        ClientOptions options = client.getOptions();
        return options.isAutoReconnect()
                && options.getDisconnectedBehavior() != ClientOptions.DisconnectedBehavior.REJECT_COMMANDS;
    }

    @Override
    public boolean isClosed() {
        return shutDown.get();
    }

    /** Spring shuts its client down while jobs still run. Their locks work for as long as the ClientResources live. */
    @Override
    public boolean isDisposed() {
        return client.getResources().eventExecutorGroup().isShuttingDown();
    }

    @Override
    public LockException translate(Throwable error) {
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (cause instanceof RedisCommandExecutionException) {
                return LockException.ofServer(cause.getMessage());
            }
        }

        if (error instanceof RedisException || error instanceof IOException || error instanceof CancellationException) {
            return LockException.noAnswer(error.toString(), error);
        }
        return LockException.of(error);
    }

    /**
     * The program's options without its limits on commands. It is a subclass because {@code mutate()} drops some
     * options.
     */
    private static final class WithoutLimits extends ClientOptions {
        private static final long serialVersionUID = 1;

        WithoutLimits(ClientOptions given) {
            super(given);
        }

        /** Lettuce would refuse a whole round of renewals that exceeds the limit. */
        @Override
        public int getRequestQueueSize() {
            return Integer.MAX_VALUE;
        }

        /** A timeout would end each longer wait, and drop the late reply to a renewal. {@link Channel} has its own. */
        @Override
        public TimeoutOptions getTimeoutOptions() {
            return TimeoutOptions.create();
        }
    }

    /**
     * A client with the settings of the program's client, for one connection. It serves when that client is shut down
     * or limits its commands, and for a cluster, whose own connection would open several sockets and move commands
     * between them. It lacks the listeners of that client.
     */
    private final class StandIn {
        final RedisClient redis;

        /** Null as long as the threads of the program's client can be used. */
        private final @Nullable ClientResources ownResources;

        StandIn() {
            ClientResources given = client.getResources();
            ownResources = isDisposed() ? withNewThreads(given) : null;
            redis = RedisClient.create(ownResources != null ? ownResources : given);
            redis.setOptions(new WithoutLimits(client.getOptions()));
        }

        private static ClientResources withNewThreads(ClientResources given) {
            return ClientResources.builder()
                    .socketAddressResolver(given.socketAddressResolver())
                    .nettyCustomizer(given.nettyCustomizer())
                    .build();
        }

        void shutDown() {
            redis.shutdownAsync().whenComplete((done, error) -> {
                if (ownResources != null) {
                    ownResources.shutdown();
                }
            });
        }
    }
}
