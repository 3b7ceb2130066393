package redislock.testing;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;
import redislock.Backend;
import redislock.LockException;
import redislock.testing.LockTable.Entry;

/** Answers the few forms of commands that this client sends, from a {@link LockTable} and one queue. */
final class MemoryBackend implements Backend {
    private record Waiter(Request request, long end, CompletableFuture<@Nullable Object> reply) {}

    /** Leases and waits end without a command, so the queue is also served by the clock while anybody waits. */
    private static final Executor SOON = CompletableFuture.delayedExecutor(5, TimeUnit.MILLISECONDS, Runnable::run);

    volatile Function<List<String>, @Nullable Object> guarded = command -> {
        throw new LockException("", "InMemoryLocks stores no data: answer guarded commands with onGuarded", null);
    };

    private final LockTable table = new LockTable();
    private final List<Waiter> queue = new ArrayList<>();
    private volatile Consumer<String> tellHolder = owner -> {};
    private volatile boolean down;
    private boolean ticking;

    @Override
    public void onLoss(Consumer<String> lose) {
        tellHolder = lose;
    }

    void setDown(boolean isDown) {
        down = isDown;
    }

    boolean lose(String key) {
        List<Entry> holders;
        synchronized (this) {
            holders = List.copyOf(table.holders(key));
        }

        // A holder must know before the next one is granted.
        holders.forEach(holder -> tellHolder.accept(holder.owner));
        synchronized (this) {
            table.holders(key).removeAll(holders);
        }
        return !holders.isEmpty();
    }

    @Override
    public CompletableFuture<@Nullable Object> answer(List<String> command) {
        if (down) {
            throw outage();
        }

        boolean takes = List.of("LOCK.REENTER", "LOCK.MACQUIRE").contains(command.get(0));
        CompletableFuture<@Nullable Object> reply =
                takes ? enqueue(Request.of(command)) : completedFuture(run(command));
        serveQueue().forEach(Runnable::run);
        return reply;
    }

    private static LockException outage() {
        return new LockException("NOANSWER", "the test has set the server down", null);
    }

    private synchronized CompletableFuture<@Nullable Object> enqueue(Request request) {
        // Only a health check asks for a second hold, of an owner that has none.
        if (request.number("HOLD", 1) > 1) {
            return completedFuture(null);
        }

        // A request that is repeated after an outage must not wait for its own grant.
        release(request);

        long wait = request.number("WAIT", -1);
        var waiter =
                new Waiter(request, wait == 0 ? Long.MAX_VALUE : LockTable.now() + wait, new CompletableFuture<>());
        queue.add(waiter);
        return waiter.reply();
    }

    /** Decides on the waiters in their order. Returns the replies, whose callbacks must run outside the monitor. */
    private synchronized List<Runnable> serveQueue() {
        var replies = new ArrayList<Runnable>();
        var reserved = new HashSet<String>();
        for (Waiter waiter : List.copyOf(queue)) {
            List<String> keys = waiter.request().keys();
            Long token = !down && Collections.disjoint(reserved, keys) ? table.grant(waiter.request()) : null;

            if (token != null) {
                replies.add(() -> waiter.reply().complete(keys.size() == 1 ? List.of(1L, token) : token));
            } else if (down) {
                replies.add(() -> waiter.reply().completeExceptionally(outage()));
            } else if (LockTable.now() >= waiter.end()) {
                replies.add(() -> waiter.reply().complete(null));
            } else {
                reserved.addAll(keys);
                continue;
            }
            queue.remove(waiter);
        }

        if (!queue.isEmpty() && !ticking) {
            ticking = true;
            SOON.execute(this::tick);
        }
        return replies;
    }

    private void tick() {
        synchronized (this) {
            ticking = false;
        }
        serveQueue().forEach(Runnable::run);
    }

    private synchronized @Nullable Object run(List<String> command) {
        return switch (command.get(0)) {
            case "LOCK.RENEW", "LOCK.MRENEW" -> renew(Request.of(command));
            case "LOCK.RELEASE", "LOCK.MRELEASE" -> release(Request.of(command));
            case "LOCK.DOWNGRADE" -> change(Request.of(command), entry -> entry.shared = true);
            case "LOCK.GUARD" -> guard(Request.of(command));
            case "LOCK.BREAK" -> removeHolders(command.get(1), command.size() > 2 ? command.get(2) : null);
            case "LOCK.INFO" -> describe(table.holders(command.get(1)));
            case "PTTL" ->
                table.holders(command.get(1)).stream()
                        .mapToLong(Entry::timeLeft)
                        .max()
                        .orElse(-2);
            case "PING", "LOCK.HELP" -> "OK";
            default -> throw new LockException("", "InMemoryLocks does not know " + command.get(0), null);
        };
    }

    private @Nullable Object renew(Request request) {
        return change(request, entry -> entry.renew(Math.max(request.ttl(), request.has("GT") ? entry.timeLeft() : 0)));
    }

    private @Nullable Object release(Request request) {
        queue.removeIf(waiter -> waiter.request().owner().equals(request.owner()));
        return change(request, entry -> entry.renew(0));
    }

    /** Changes the owner's leases. Returns the token or null, and for several keys a list of these. */
    private @Nullable Object change(Request request, Consumer<Entry> change) {
        var tokens = new ArrayList<@Nullable Long>();
        for (String key : request.keys()) {
            Optional<Entry> lease = table.find(key, request.owner());
            lease.ifPresent(change);
            tokens.add(lease.map(entry -> entry.token).orElse(null));
        }
        return tokens.size() == 1 ? tokens.get(0) : tokens;
    }

    private @Nullable Object guard(Request request) {
        if (table.find(request.keys().get(0), request.owner()).isEmpty()) {
            throw new LockException("NOTHELD", "this owner does not hold the lock", null);
        }
        return guarded.apply(request.rest());
    }

    private long removeHolders(String key, @Nullable String owner) {
        List<Entry> holders = table.holders(key);
        int before = holders.size();
        holders.removeIf(entry -> owner == null || entry.owner.equals(owner));
        return before - holders.size();
    }

    private static @Nullable Object describe(List<Entry> holders) {
        if (holders.isEmpty()) {
            return null;
        }

        var described = new ArrayList<Object>();
        for (Entry it : holders) {
            long held = LockTable.now() - it.granted;
            described.add(List.<Object>of(
                    "owner", it.owner, "fence", it.token, "ttl", it.timeLeft(), "held", held, "permits", it.permits));
        }
        return List.of("mode", holders.get(0).shared ? "shared" : "exclusive", "holders", described);
    }
}
