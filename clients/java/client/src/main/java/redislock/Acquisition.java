package redislock;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import org.jspecify.annotations.Nullable;
import redislock.Channel.Reply;
import redislock.Link.Use;

/** The requests of one owner for one lock. They all ask for hold 1, so a request that is sent twice counts once. */
final class Acquisition {
    /** The ttl of a grant that the waiter may never hear of. It renews to the full ttl when it does. */
    private static final int UNHEARD_TTL = 2000;
    /** After this silence a waiter asks again on another connection, and keeps its place. */
    private static final int PATIENCE = 60_000;
    /** A pause of the process makes one grant late. So many mean that a round trip takes longer than the lease. */
    private static final int LATE_GRANTS = 5;

    final Link link;
    final String key;
    volatile String owner;
    final LockOptions options;
    private final double end;
    private final CompletableFuture<Reply> grant = new CompletableFuture<>();
    private final Set<Channel> waiting = ConcurrentHashMap.newKeySet();
    private volatile CompletableFuture<?> attempts = completedFuture(null);
    /** Whether a request got no answer. It may still reach the server, and take the lock for nobody. */
    private volatile boolean mayComeLate;
    private int lateGrants;

    Acquisition(Link link, String key, String owner, LockOptions options) {
        this.link = link;
        this.key = Objects.requireNonNull(key, "key");
        this.owner = Objects.requireNonNull(owner, "owner");
        this.options = Objects.requireNonNull(options, "options");
        this.end = Clock.now() + options.wait;
    }

    /** Completes with the reply that began the full lease. After an error nothing is held. */
    CompletableFuture<Reply> start() {
        attempts = attempt(0).whenComplete((reply, error) -> {
            if (error == null) grant.complete(reply);
            else grant.completeExceptionally(LockException.of(error));
        });
        return grant;
    }

    /** Starts, and blocks. An interrupt withdraws the request, even if it was granted at that moment. */
    Reply awaitGrant() throws InterruptedException {
        try {
            return start().get();
        } catch (ExecutionException failed) {
            return Tasks.join(grant);
        } catch (InterruptedException interrupt) {
            withdraw();
            throw interrupt;
        }
    }

    /** Leaves neither a place in the line nor a grant behind. */
    void withdraw() {
        grant.cancel(false);
        release();
        // That release ends the wait, unless it has overtaken the request.
        Tasks.within(Channel.ANSWER_TIME, attempts).whenComplete((reply, error) -> {
            if (!waiting.isEmpty()) mayComeLate = true;
            waiting.forEach(Channel::close);
            release();
        });
    }

    private CompletableFuture<Reply> attempt(int tries) {
        return ask().exceptionallyCompose(thrown -> {
            var error = LockException.of(thrown);
            if (error.isUnanswered()) mayComeLate = true;
            if (grant.isDone()) throw error;
            if (error.mayPass() && Clock.now() < end) return Tasks.backoff(tries).thenCompose(v -> attempt(tries + 1));
            if (tries > 0 || !(error instanceof LockNotGrantedException)) {
                waiting.forEach(Channel::close);
                release();
            }
            throw error.mayPass() && !error.isUnanswered() ? refusal(error) : error;
        });
    }

    /** Tries at once, then waits in the server's line. */
    private CompletableFuture<Reply> ask() {
        var request = request(options.session ? UNHEARD_TTL : options.ttl);
        return link.ask(Use.COMMON, key, channel -> grant.isDone() ? grant : channel.ask(request))
                .thenCompose(reply -> {
                    if (reply.value() == null) return await().thenCompose(granted -> confirmGrant());
                    return options.session ? confirmGrant() : completedFuture(reply);
                })
                .thenApply(reply -> {
                    if (reply.value() != null && Clock.now() < Clock.deadline(reply.asked(), options.ttl)) return reply;
                    String why = "the lease of " + key + " was over when its grant arrived";
                    if (++lateGrants < LATE_GRANTS) throw LockException.noAnswer(why, null);
                    throw new LockException("", why + ": the ttl is too short for this connection", null);
                });
    }

    /** A tie without an answer may run late, and end the next lease with its connection. So the owner changes. */
    private CompletableFuture<Reply> confirmGrant() {
        return confirm().whenComplete((reply, error) -> {
            if (options.session && error != null && LockException.of(error).isUnanswered()) {
                release();
                owner = Origin.newOwner();
            }
        });
    }

    private CompletableFuture<Void> await() {
        double left = end - Clock.now();
        if (left <= 0) throw refusal(null);
        var answer = link.ask(Use.ALONE, key, this::waitOn);
        return (left > PATIENCE + Channel.ANSWER_TIME ? Tasks.within(PATIENCE, answer) : answer).thenAccept(reply -> {
            if (reply.value() == null) throw refusal(null);
        });
    }

    /** Goes on after the patience is over, to keep the place until another connection has taken it. */
    private CompletableFuture<Reply> waitOn(Channel channel) {
        if (grant.isDone()) return grant;
        double left = Math.max(1, Math.ceil(end - Clock.now()));
        var request = request(UNHEARD_TTL);
        request.addAll(List.of("WAIT", Double.isInfinite(left) ? "0" : "" + (long) left));
        waiting.add(channel);
        return channel.ask(request, Math.min(left, 10 * PATIENCE) + Channel.ANSWER_TIME)
                .whenComplete((reply, error) -> waiting.remove(channel));
    }

    private List<String> request(long ttl) {
        var words = new ArrayList<>(List.of("LOCK.REENTER", key, owner, "" + Math.min(ttl, options.ttl)));
        words.addAll(options.mode);
        words.addAll(List.of("HOLD", "1"));
        return words;
    }

    /** Renews a grant to its full ttl, and ties it. */
    CompletableFuture<Reply> confirm() {
        if (grant.isDone()) return grant;
        if (!options.session) return link.ask("LOCK.RENEW", key, owner, "" + options.ttl);
        return link.ask(Use.STEADY, List.of("LOCK.RENEW", key, owner, "" + options.ttl, "SESSION"));
    }

    private LockException refusal(@Nullable LockException cause) {
        return new LockNotGrantedException(key, options.wait, cause);
    }

    /** Tries for one ttl. False if the server says that nothing was held; a release that was sent twice can't tell. */
    CompletableFuture<Boolean> release() {
        return releaseAndRepeat(owner, 1000);
    }

    private CompletableFuture<Boolean> releaseAndRepeat(String owner, long pause) {
        return release(owner, Clock.now() + options.ttl, 0, false).thenApply(held -> {
            if (mayComeLate && pause < options.ttl) Tasks.later(pause, () -> releaseAndRepeat(owner, 2 * pause));
            return held;
        });
    }

    private CompletableFuture<Boolean> release(String owner, double until, int tries, boolean sentBefore) {
        return link.ask("LOCK.RELEASE", key, owner, "ALL")
                .thenApply(reply -> reply.value() != null || sentBefore)
                .exceptionallyCompose(thrown -> {
                    var error = LockException.of(thrown);
                    if (error.meansLost()) return completedFuture(sentBefore);
                    if (!error.mayPass() || Clock.now() > until) throw error;
                    boolean sent = sentBefore || error.isUnanswered();
                    return Tasks.backoff(tries).thenCompose(v -> release(owner, until, tries + 1, sent));
                });
    }
}
