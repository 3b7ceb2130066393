package redislock;

import static java.util.concurrent.CompletableFuture.failedFuture;

import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.function.Function;
import redislock.Channel.Reply;

/** Finds the connection for a command, and follows the redirections of a cluster. */
final class Link {
    enum Use {
        /** All threads share one connection for requests, renewals and releases. */
        COMMON,
        /** They share another one for guarded commands and tied leases. */
        STEADY,
        /** The command has the connection for itself, so it may wait. */
        ALONE
    }

    private record Route(String address, Use use) {}

    private static final int REDIRECTIONS = 5;
    private static final int MAINTENANCE_TIME = 500;

    private final Driver driver;
    /** The nodes of the slots for which a cluster has replied with MOVED. */
    private final Map<Integer, String> slots = new ConcurrentHashMap<>();
    private final Set<Channel> channels = ConcurrentHashMap.newKeySet();
    private final Map<Route, Deque<Channel>> available = new ConcurrentHashMap<>();
    private boolean maintained;
    private boolean closed;

    Link(Driver driver) {
        this.driver = driver;
    }

    /** The second word of the command is its key. */
    CompletableFuture<Reply> ask(String... command) {
        return ask(Use.COMMON, List.of(command));
    }

    CompletableFuture<Reply> ask(Use use, List<String> command) {
        return ask(use, command.get(1), channel -> channel.ask(command));
    }

    CompletableFuture<Reply> ask(Use use, String key, Function<Channel, CompletableFuture<Reply>> send) {
        String address = slots.isEmpty() ? Driver.ANY : slots.getOrDefault(driver.slot(key), Driver.ANY);
        return follow(new Route(address, use), send, false, REDIRECTIONS);
    }

    private CompletableFuture<Reply> follow(
            Route route, Function<Channel, CompletableFuture<Reply>> send, boolean asking, int left) {
        // ASKING holds for the next command on its connection, so no other thread may send one there.
        Route taken = asking ? new Route(route.address, Use.ALONE) : route;
        return take(taken).thenCompose(channel -> {
            if (asking) channel.ask(List.of("ASKING"));
            return send.apply(channel).whenComplete((reply, error) -> {
                if (taken.use == Use.ALONE && channel.isUsable()) available.get(taken).push(channel);
            });
        }).exceptionallyCompose(thrown -> {
            var error = LockException.of(thrown);
            boolean moved = error.code().equals("MOVED");
            if (left == 0 || !(moved || error.code().equals("ASK"))) throw error;
            String[] words = error.getMessage().split(" ");
            if (moved) slots.put(Integer.valueOf(words[1]), words[2].intern());
            return follow(new Route(words[2], route.use), send, !moved, left - 1);
        });
    }

    private synchronized CompletableFuture<Channel> take(Route route) {
        if (closed) return failedFuture(new LockException("", "this Locks object is closed", null));
        var known = available.computeIfAbsent(route, first -> new ConcurrentLinkedDeque<>());
        Channel channel = known.poll();
        while (channel != null && !channel.isUsable()) channel = known.poll();
        if (channel == null) channel = open(route);
        if (route.use != Use.ALONE) known.push(channel);
        return channel.ready;
    }

    private Channel open(Route route) {
        var channel = new Channel(driver, route.address);
        channels.add(channel);
        channel.closed.thenRun(() -> {
            channels.remove(channel);
            available.get(route).remove(channel);
            // The node may be gone. Another one will say who has its slots.
            if (route.use != Use.ALONE) slots.values().removeIf(route.address::equals);
        });
        if (!maintained) Tasks.later(MAINTENANCE_TIME, this::maintain);
        maintained = true;
        return channel;
    }

    private void maintain() {
        channels.forEach(Channel::maintain);
        synchronized (this) {
            maintained = !channels.isEmpty();
            if (maintained) Tasks.later(MAINTENANCE_TIME, this::maintain);
        }
    }

    void close() {
        synchronized (this) {
            closed = true;
        }
        var all = List.copyOf(channels);
        all.forEach(Channel::close);
        // The program closes its client next, and Lettuce warns of connections that are still closing.
        var ends = all.stream().map(channel -> channel.disconnected).toArray(CompletableFuture<?>[]::new);
        Tasks.within(Channel.ANSWER_TIME, CompletableFuture.allOf(ends)).exceptionally(error -> null).join();
    }
}
