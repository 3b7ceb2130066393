package redislock.tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.CompletableFuture.completedFuture;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.UnifiedJedis;
import redislock.Holder;
import redislock.Lease;
import redislock.LockListener;
import redislock.LockLostException;
import redislock.LockNotGrantedException;
import redislock.LockOptions;
import redislock.Locks;

/** Runs the orders of the suite in tests/clients. Its argument is lettuce or jedis. */
final class SuiteDriver {
    private record Connection(AutoCloseable client, Locks locks) {}

    private record Login(String user, String password) {
        /** Reads USER:PASSWORD. */
        static Login parse(String text) {
            String[] parts = text.split(":");
            return new Login(parts[0], parts[1]);
        }

        JedisClientConfig forJedis() {
            var config = DefaultJedisClientConfig.builder();
            return config.user(user).password(password).build();
        }
    }

    /** A line of the input: its id, its verb, a port or the id of a lock, and further arguments. */
    private record Order(String id, String verb, String target, List<String> arguments) {
        static Order parse(String line) {
            List<String> words = List.of(line.split(" "));
            return new Order(words.get(0), words.get(1), words.get(2), words.subList(3, words.size()));
        }

        Optional<String> option(String name) {
            return arguments.stream()
                    .filter(word -> word.startsWith(name + "="))
                    .map(word -> word.substring(name.length() + 1))
                    .findFirst();
        }
    }

    private static final LockListener LOG_RELEASES = new LockListener() {
        @Override
        public void released(String name, Duration held) {
            System.err.println("released " + name);
        }
    };

    private final Library library;
    private final Executor threads = Executors.newCachedThreadPool();
    private final Map<String, Connection> connections = new ConcurrentHashMap<>();
    private final Map<String, CompletableFuture<Lease>> leases = new ConcurrentHashMap<>();

    private SuiteDriver(Library library) {
        this.library = library;
    }

    public static void main(String[] args) {
        var driver = new SuiteDriver(Library.valueOf(args[0].toUpperCase(Locale.ROOT)));
        var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        input.lines()
                .map(Order::parse)
                .forEach(order -> completedFuture(order)
                        .thenCompose(driver::start)
                        .exceptionally(error -> describe(error.getCause()))
                        .thenAccept(answer -> System.out.println(order.id() + " " + answer)));
        System.exit(0);
    }

    private CompletableFuture<String> start(Order order) {
        return switch (order.verb()) {
            case "connect" -> CompletableFuture.supplyAsync(() -> connect(order), threads);
            case "acquire" -> acquire(order);
            case "takeover" -> takeOver(order);
            case "watch" -> watch(order);
            case "holders" -> CompletableFuture.supplyAsync(() -> holders(order), threads);
            default -> CompletableFuture.runAsync(() -> run(order), threads).thenApply(done -> "ok");
        };
    }

    private CompletableFuture<String> acquire(Order order) {
        String key = order.arguments().get(0);
        List<String> flags = order.arguments().subList(3, order.arguments().size());
        Locks locks = connections.get(order.target()).locks();

        var plain = locks.options()
                .ttl(millis(order.arguments().get(1)))
                .waitFor(millis(order.arguments().get(2)))
                .renew(flags.contains("renew"))
                .session(flags.contains("session"))
                .shared(flags.contains("shared"))
                .label(order.option("label").orElse(""));
        var limited = order.option("limit")
                .map(limit -> plain.limit(Integer.parseInt(limit)))
                .orElse(plain);
        var options = order.option("permits")
                .map(permits -> limited.permits(Integer.parseInt(permits)))
                .orElse(limited);

        CompletableFuture<Lease> lease = order.option("also")
                .map(other -> locks.acquireAllAsync(List.of(key, other), options))
                .orElseGet(() -> locks.acquireAsync(key, options));
        leases.put(order.id(), lease);
        return lease.thenApply(granted -> "granted " + granted.fence());
    }

    private CompletableFuture<String> takeOver(Order order) {
        String key = order.arguments().get(0);
        String owner = order.arguments().get(1);
        Locks locks = connections.get(order.target()).locks();
        var options = locks.options().ttl(millis(order.arguments().get(2))).renew(false);

        var lease = CompletableFuture.supplyAsync(() -> locks.takeOver(key, owner, options), threads);
        leases.put(order.id(), lease);
        return lease.thenApply(granted -> "granted " + granted.fence());
    }

    private CompletableFuture<String> watch(Order order) {
        var notice = new CompletableFuture<String>();
        return leases.get(order.target()).thenCompose(lease -> {
            lease.onLost(() -> notice.complete("lost"));
            return notice;
        });
    }

    private String holders(Order order) {
        Locks locks = connections.get(order.target()).locks();
        List<Holder> holders = locks.holders(order.arguments().get(0));
        if (holders.isEmpty()) {
            return "free";
        }

        Holder first = holders.get(0);
        return "held %d %s %s %d %d %s%s"
                .formatted(
                        first.fence(),
                        Objects.toString(first.host(), "-"),
                        Objects.toString(first.process(), "-"),
                        first.age().toMillis(),
                        first.remaining().toMillis(),
                        first.label().isEmpty() ? "-" : first.label(),
                        first.permits() > 1 ? " permits=" + first.permits() : "");
    }

    private void run(Order order) {
        CompletableFuture<Lease> lease = leases.get(order.target());
        switch (order.verb()) {
            case "close" -> close(connections.get(order.target()));
            case "get" ->
                get(connections.get(order.target()).client(), order.arguments().get(0));
            case "cancel" -> lease.cancel(false);
            case "renew" -> renew(lease.join(), order.arguments());
            case "release" -> lease.join().close();
            case "check" -> lease.join().check();
            case "guard" -> lease.join().guarded("INCR", order.arguments().get(0));
            default -> throw new IllegalArgumentException("unknown order " + order.verb());
        }
    }

    private static void renew(Lease lease, List<String> arguments) {
        if (arguments.isEmpty()) {
            lease.renew();
        } else {
            lease.renew(millis(arguments.get(0)));
        }
    }

    private String connect(Order order) {
        String list = order.target() + "," + order.option("others").orElse("");
        int[] ports = Stream.of(list.split(",")).mapToInt(Integer::parseInt).toArray();

        AutoCloseable client;
        if (order.option("login").isPresent()) {
            client = clientWithLogins(order, ports);
        } else if (order.option("sentinel").isPresent()) {
            client = library.sentinelClient(order.option("sentinel").get(), ports);
        } else if (order.arguments().contains("cluster")) {
            client = library.clusterClient(null, null, ports);
        } else {
            client = singleClient(order);
        }

        var plain = LockOptions.defaults().listener(LOG_RELEASES);
        Optional<Duration> retryFor = order.option("retry_for").map(SuiteDriver::millis);
        var locks = Locks.of(client, retryFor.map(plain::retryFor).orElse(plain));
        connections.put(order.target(), new Connection(client, locks));

        // The first command loads the library, which must not count against the times of a scenario. It is a PTTL,
        // which a restricted user may not send.
        if (order.option("login").isEmpty()) {
            locks.getLock("connect", plain.retryFor(Duration.ofSeconds(30))).remainTimeToLive();
        }

        return "ok with=timeout,retry_for,log,forever,db,resizable,takeover,login"
                + (library == Library.LETTUCE ? ",no-queue" : "");
    }

    private AutoCloseable clientWithLogins(Order order, int[] ports) {
        String name = order.option("sentinel").orElseThrow();
        Login login = Login.parse(order.option("login").orElseThrow());
        Login sentinelLogin = Login.parse(order.option("sentinel_login").orElseThrow());

        if (library == Library.LETTUCE) {
            var uri = RedisURI.builder().withSentinelMasterId(name).withAuthentication(login.user(), login.password());
            for (int port : ports) {
                var sentinel = RedisURI.Builder.redis("127.0.0.1", port)
                        .withAuthentication(sentinelLogin.user(), sentinelLogin.password());
                uri.withSentinel(sentinel.build());
            }
            return RedisClient.create(Library.NETTY, uri.build());
        }

        var sentinels = IntStream.of(ports).mapToObj(port -> new HostAndPort("127.0.0.1", port));
        return RedisSentinelClient.builder()
                .masterName(name)
                .sentinels(sentinels.collect(Collectors.toSet()))
                .clientConfig(login.forJedis())
                .sentinelClientConfig(sentinelLogin.forJedis())
                .build();
    }

    @SuppressWarnings("deprecation") // all versions have JedisPool
    private AutoCloseable singleClient(Order order) {
        String database = order.option("db").orElse("0");
        String url = "redis://127.0.0.1:" + order.target() + "/" + database;
        Optional<Integer> timeout = order.option("timeout").map(Integer::valueOf);
        if (timeout.isPresent()) {
            return library == Library.LETTUCE
                    ? library.client(url + "?timeout=" + timeout.get() + "ms")
                    : new redis.clients.jedis.JedisPool(URI.create(url), timeout.get());
        }

        AutoCloseable client = library.client(url);
        if (order.arguments().contains("no-queue")) {
            var rejects = ClientOptions.DisconnectedBehavior.REJECT_COMMANDS;
            var options = ClientOptions.builder().disconnectedBehavior(rejects);
            ((RedisClient) client).setOptions(options.build());
        }
        return client;
    }

    private static Duration millis(String word) {
        return word.equals("forever") ? LockOptions.FOREVER : Duration.ofMillis(Long.parseLong(word));
    }

    private static void get(AutoCloseable client, String key) {
        if (client instanceof UnifiedJedis jedis) {
            jedis.get(key);
            return;
        }

        try (var connection = ((RedisClient) client).connect()) {
            connection.sync().get(key);
        }
    }

    private static void close(Connection connection) {
        connection.locks().close();
        try {
            connection.client().close();
        } catch (Exception error) {
            throw new IllegalStateException(error);
        }
    }

    private static String describe(Throwable error) {
        if (error instanceof LockLostException) {
            return "lost";
        }
        if (error instanceof LockNotGrantedException) {
            return "refused";
        }
        if (error instanceof CancellationException) {
            return "cancelled";
        }
        return "error " + error.toString().replace('\n', ' ');
    }
}
