package redislock;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Predicate;
import org.jspecify.annotations.Nullable;
import redislock.Channel.Reply;
import redislock.Link.Route;
import redislock.Node.Use;

/**
 * One owner's claim on one key or several: the commands that take, renew and release it. It remembers what its requests
 * may have left in the server, so that nothing stays behind, and nothing is cleaned up that was never sent.
 */
final class Claim {
    final List<String> keys;
    final String owner;

    private final Engine engine;

    /** No lease of this owner outlasts this time, so neither do the tries to release it. */
    private volatile long longestTtl;

    /** How many requests were sent that may have been granted or queued. */
    private int openRequests;

    private boolean abandoned;
    private volatile CompletableFuture<Void> lastRequest = completedFuture(null);

    /** Whether a request got no answer. It may still reach the server, and take the lock for nobody. */
    private volatile boolean mayArriveLate;

    private volatile boolean mayBindLate;
    private volatile long unansweredTtl = Long.MAX_VALUE;

    Claim(Engine engine, List<String> keys, String owner, long ttl) {
        this.engine = engine;
        this.keys = keys;
        this.owner = Objects.requireNonNull(owner, "owner");
        this.longestTtl = ttl;
    }

    /** The key that decides the server. */
    String key() {
        return keys.get(0);
    }

    String name() {
        return keys.size() == 1 ? key() : String.join(",", keys);
    }

    /** The words of a request. Sent twice, it counts once: by HOLD 1, or for several keys by the error HELD. */
    List<String> requestWords(long leaseTime, List<String> mode) {
        List<String> words = words("LOCK.REENTER", "LOCK.MACQUIRE");
        words.add(Long.toString(leaseTime));
        if (keys.size() == 1) {
            words.addAll(mode);
            words.add("HOLD");
            words.add("1");
        }
        return words;
    }

    private List<String> words(String forOneKey, String forSeveralKeys) {
        var words = new ArrayList<String>(16);
        if (keys.size() == 1) {
            words.add(forOneKey);
        } else {
            words.add(forSeveralKeys);
            words.add(Integer.toString(keys.size()));
        }
        words.addAll(keys);
        words.add(owner);
        return words;
    }

    /** Sends a request by means of {@code send}, unless the claim is abandoned before it is written. */
    CompletableFuture<Reply> request(
            List<String> words, double timeout, Function<Command, CompletableFuture<Reply>> send) {
        var answered = new CompletableFuture<Void>();
        lastRequest = answered;

        var command = new Command(words, timeout, this::openRequest);
        return Tasks.attempt(() -> send.apply(command)).whenComplete((reply, thrown) -> {
            if (command.wasWritten()) {
                account(reply, thrown);
            }
            answered.complete(null);
        });
    }

    private synchronized boolean openRequest() {
        if (!abandoned) {
            openRequests++;
        }
        return !abandoned;
    }

    private void account(@Nullable Reply reply, @Nullable Throwable thrown) {
        if (thrown != null && LockException.of(thrown).isUnanswered()) {
            mayArriveLate = true;
        } else if (thrown != null || reply.value() == null) {
            refused();
        }
    }

    /** Takes note that the server has ended a request without a grant. */
    synchronized void refused() {
        openRequests--;
    }

    /** LOCK.REENTER replies with the holds and the token, LOCK.MACQUIRE with the token alone. */
    long tokenOfGrant(Object reply) {
        return Replies.token(keys.size() == 1 ? Replies.array(reply, 2).get(1) : reply);
    }

    /** The words of a renewal. Options may be added. */
    List<String> renewalWords(long leaseTime, boolean bind) {
        List<String> words = words("LOCK.RENEW", "LOCK.MRENEW");
        words.add(Long.toString(leaseTime));
        if (bind) {
            words.add("SESSION");
        }
        return words;
    }

    /** Gives a lease its first full ttl, and binds it to the connection if the options say so. */
    CompletableFuture<@Nullable Grant> confirm(LockOptions options, BooleanSupplier isWanted) {
        var command = new Command(renewalWords(options.ttl, options.session), Command.ANSWER_TIME, isWanted).paced();
        Use use = options.session ? Use.SESSION : Use.COMMON;

        var renewal = engine.link.at(key(), route -> renew(route, route.channel(use), command, options.ttl));
        return renewal.whenComplete((grant, thrown) -> {
            if (thrown != null && command.mayHaveRun(LockException.of(thrown))) {
                noteUnansweredRenewal(options.ttl);
                mayBindLate = options.session;
            }
        });
    }

    /** Takes note of a renewal without GT that got no answer. The server may run it after any later renewal. */
    synchronized void noteUnansweredRenewal(long ttl) {
        unansweredTtl = Math.min(ttl, unansweredTtl);
    }

    /** How much of a renewal's ttl the holder may rely on, since an unanswered one may still shorten the lease. */
    long sureTtl(long ttl) {
        return Math.min(ttl, unansweredTtl);
    }

    /** Whether a binding got no answer. It may run late, and then end the lease with its broken connection. */
    boolean mayBindLate() {
        return mayBindLate;
    }

    /** Sends a renewal. Completes with the lowest token of the keys, or with null if any of them is lost. */
    CompletableFuture<@Nullable Grant> renew(Route route, Channel channel, Command renewal, long leaseTime) {
        longestTtl = Math.max(longestTtl, leaseTime);

        return route.send(channel, renewal).thenApply(reply -> grantOfRenewal(reply, route, leaseTime));
    }

    /** Returns null if any of the keys is lost. */
    @Nullable
    Grant grantOfRenewal(Reply reply, Route route, long leaseTime) {
        Long fence = Replies.lowest(reply.value(), keys.size(), Replies::token);
        return fence == null ? null : Grant.of(fence, leaseTime, reply, route.node());
    }

    /** Makes one key shared, and tries for as long as that is wanted. Completes with the token, or null. */
    CompletableFuture<@Nullable Long> downgrade(String key, BooleanSupplier isWanted, Consumer<LockException> onError) {
        var command = Command.of("LOCK.DOWNGRADE", key, owner);
        Predicate<LockException> goesOn = error -> {
            engine.log.trouble("downgrade", error, () -> key + " is still exclusive");
            onError.accept(error);
            return isWanted.getAsBoolean() && engine.shutdown() == null;
        };

        CompletableFuture<Reply> answer = Retries.repeat(
                error -> Double.POSITIVE_INFINITY,
                goesOn,
                () -> engine.forHolder(link -> link.send(key, Use.COMMON, command)));
        return answer.thenApply(reply -> Replies.lowest(reply.value(), 1, Replies::token));
    }

    /** Leaves neither a position in the queue nor a grant behind. It does not wait for the server. */
    void abandon() {
        synchronized (this) {
            boolean needsCleanUp = !abandoned && openRequests > 0;
            abandoned = true;
            if (!needsCleanUp) {
                return;
            }
        }

        // A release can overtake a request that is still on its way, so another one follows the answer.
        CompletableFuture<Void> request = lastRequest;
        if (!request.isDone()) {
            engine.runRelease(() -> request.thenCompose(answered -> withdraw(1000)));
        }
        engine.runRelease(() -> withdraw(1000));
    }

    /** Releases a lease. False if the server says that it was not held; a release that was sent twice can't tell. */
    CompletableFuture<Boolean> release(Consumer<LockException> onError) {
        List<String> words = words("LOCK.RELEASE", "LOCK.MRELEASE");
        if (keys.size() == 1) {
            words.add("ALL");
        }

        CompletableFuture<Boolean> release = engine.runRelease(() -> deliver(words, onError));
        if (mayArriveLate) {
            release.thenRun(() -> withdrawLater(1000));
        }
        return release;
    }

    /** Ends a wait, and releases a grant that came at the same moment. LOCK.MRELEASE alone would end no wait. */
    private CompletableFuture<?> withdraw(long nextPause) {
        CompletableFuture<?> done = deliver(List.of("LOCK.RELEASE", key(), owner, "ALL"));
        if (keys.size() > 1) {
            done = done.thenCompose(held -> deliver(words("LOCK.RELEASE", "LOCK.MRELEASE")));
        }

        if (mayArriveLate) {
            done.thenRun(() -> withdrawLater(nextPause));
        }
        return done;
    }

    /** LOCK.MRELEASE releases nothing if another value has replaced one of the locks. */
    private void releaseEachKey() {
        for (String key : keys) {
            engine.runRelease(() -> deliver(List.of("LOCK.RELEASE", key, owner, "ALL")));
        }
    }

    /** Catches a request that arrives after its release: after 1, 2, 4 s and so on, up to the ttl. */
    private void withdrawLater(long pause) {
        if (pause < longestTtl) {
            Tasks.later(pause, () -> {
                if (engine.shutdown() == null) {
                    withdraw(2 * pause);
                }
            });
        }
    }

    private CompletableFuture<Boolean> deliver(List<String> words) {
        return deliver(words, error -> {});
    }

    /** Sends a release until the server has answered it. After a shutdown it gives up sooner. */
    private CompletableFuture<Boolean> deliver(List<String> words, Consumer<LockException> onError) {
        var mayHaveRun = new AtomicBoolean();
        Predicate<LockException> goesOn = error -> {
            onError.accept(error);
            return true;
        };

        return engine.forHolder(link -> {
            double end = Clock.now() + (link.temporary ? Retries.SHORT_OUTAGE : longestTtl);
            return Retries.repeat(error -> end, goesOn, () -> sendRelease(link, words, mayHaveRun));
        });
    }

    private CompletableFuture<Boolean> sendRelease(Link link, List<String> words, AtomicBoolean mayHaveRun) {
        var command = new Command(words, Command.ANSWER_TIME);
        int keyCount = words.get(0).equals("LOCK.RELEASE") ? 1 : keys.size();

        return link.send(key(), Use.COMMON, command).handle((reply, thrown) -> {
            if (thrown == null) {
                return Replies.lowest(reply.value(), keyCount, Replies::count) != null || mayHaveRun.get();
            }

            var error = LockException.of(thrown);
            if (error.meansLost()) {
                if (keyCount > 1) {
                    releaseEachKey();
                }
                return mayHaveRun.get();
            }
            if (command.mayHaveRun(error)) {
                mayHaveRun.set(true);
            }

            engine.log.trouble("release", error, () -> "could not release " + name());
            throw error;
        });
    }
}
