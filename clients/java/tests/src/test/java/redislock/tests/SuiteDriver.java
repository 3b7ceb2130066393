package redislock.tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.CompletableFuture.completedFuture;
import static redislock.tests.Support.start;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import redislock.Lease;
import redislock.LockLostException;
import redislock.LockNotGrantedException;
import redislock.LockOptions;
import redislock.Locks;

/** Runs the orders of the suite in tests/clients. Its argument is lettuce or jedis. */
final class SuiteDriver {
    private final Library library;
    private final Executor threads = Executors.newCachedThreadPool();
    private final Map<String, Locks> clients = new ConcurrentHashMap<>();
    private final Map<String, CompletableFuture<Lease>> leases = new ConcurrentHashMap<>();

    private SuiteDriver(Library library) {
        this.library = library;
    }

    public static void main(String[] args) {
        var driver = new SuiteDriver(Library.valueOf(args[0].toUpperCase(Locale.ROOT)));
        new BufferedReader(new InputStreamReader(System.in, UTF_8)).lines().forEach(line -> {
            String[] words = line.split(" ");
            completedFuture(words)
                    .thenCompose(driver::start)
                    .exceptionally(error -> describe(error.getCause()))
                    .thenAccept(answer -> System.out.println(words[0] + " " + answer));
        });
        System.exit(0);
    }

    private CompletableFuture<String> start(String[] words) {
        if (!words[1].equals("acquire")) return CompletableFuture.supplyAsync(() -> run(words), threads);
        var options = LockOptions.defaults()
                .ttl(Duration.ofMillis(Long.parseLong(words[4])))
                .waitFor(Duration.ofMillis(Long.parseLong(words[5])));
        var flags = List.of(words).subList(6, words.length);
        options = options.renew(flags.contains("renew")).session(flags.contains("session"));
        options = options.shared(flags.contains("shared"));
        for (String flag : flags) {
            if (flag.startsWith("limit=")) options = options.limit(Integer.parseInt(flag.split("=")[1]));
        }
        leases.put(words[0], clients.get(words[2]).acquireAsync(words[3], options));
        return leases.get(words[0]).thenApply(lease -> "granted " + lease.fence());
    }

    private String run(String[] words) {
        var lease = leases.get(words[2]);
        switch (words[1]) {
            case "connect" -> {
                clients.put(words[2], Locks.of(library.client("redis://127.0.0.1:" + words[2])));
                clients.get(words[2]).getLock("connect").remainTimeToLive();
            }
            case "cancel" -> lease.cancel(false);
            case "renew" -> lease.join().renew();
            case "release" -> lease.join().close();
            case "check" -> lease.join().check();
            case "guard" -> lease.join().guarded("INCR", words[3]);
            case "watch" -> {
                var notice = new CompletableFuture<String>();
                lease.join().onLost(() -> notice.complete("lost"));
                return notice.join();
            }
            default -> throw new IllegalArgumentException("unknown order " + words[1]);
        }
        return "ok";
    }

    private static String describe(Throwable error) {
        if (error instanceof LockLostException) return "lost";
        if (error instanceof LockNotGrantedException) return "refused";
        return error instanceof CancellationException ? "cancelled" : "error " + error.toString().replace('\n', ' ');
    }
}
