package redislock;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;
import redislock.Channel.Reply;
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
    private final long ttl;

    /** How many requests were sent that may have been granted or queued. */
    private int openRequests;

    private boolean abandoned;
    private volatile CompletableFuture<Void> lastRequest = completedFuture(null);

    /** Whether a request got no answer. It may still reach the server, and take the lock for nobody. */
    private volatile boolean mayArriveLate;

    Claim(Engine engine, List<String> keys, String owner, long ttl) {
        this.engine = engine;
        this.keys = keys;
        this.owner = Objects.requireNonNull(owner, "owner");
        this.ttl = ttl;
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
            List<String> words, double patience, Function<Command, CompletableFuture<Reply>> send) {
        var written = new AtomicBoolean();
        var answered = new CompletableFuture<Void>();
        lastRequest = answered;

        var command = new Command(words, patience, () -> {
            written.set(openRequest());
            return written.get();
        });
        return Tasks.attempt(() -> send.apply(command)).whenComplete((reply, thrown) -> {
            if (written.get()) {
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

    /** Gives the lease a new ttl, and binds it to the connection if asked to. Completes with null if it is lost. */
    CompletableFuture<@Nullable Grant> renew(long leaseTime, Use use, boolean bind, double patience) {
        List<String> words = words("LOCK.RENEW", "LOCK.MRENEW");
        words.add(Long.toString(leaseTime));
        if (bind) {
            words.add("SESSION");
        }

        var command = new Command(words, patience);
        return engine.link.at(
                key(),
                route -> route.send(use, command).thenApply(reply -> {
                    Long fence = forAllKeys(reply.value());
                    return fence == null ? null : Grant.of(fence, leaseTime, reply, route.node());
                }));
    }

    /** The number in a reply; null if any key has none. */
    private static @Nullable Long forAllKeys(@Nullable Object reply) {
        if (reply instanceof List<?> perKey) {
            return perKey.stream().allMatch(Long.class::isInstance) ? (Long) perKey.get(0) : null;
        }
        return (Long) reply;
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
            engine.registerRelease(request.thenCompose(answered -> withdraw(1000)));
        }
        engine.registerRelease(withdraw(1000));
    }

    /** Releases a lease. False if the server says that it was not held; a release that was sent twice can't tell. */
    CompletableFuture<Boolean> release() {
        List<String> words = words("LOCK.RELEASE", "LOCK.MRELEASE");
        if (keys.size() == 1) {
            words.add("ALL");
        }

        CompletableFuture<Boolean> release = deliver(words, Clock.now() + ttl, 0, false);
        if (mayArriveLate) {
            release.thenRun(() -> withdrawLater(1000));
        }
        return engine.registerRelease(release);
    }

    /** Ends a wait, and releases a grant that came at the same moment. LOCK.MRELEASE alone would end no wait. */
    private CompletableFuture<?> withdraw(long nextPause) {
        double until = Clock.now() + ttl;
        CompletableFuture<?> done = deliver(List.of("LOCK.RELEASE", key(), owner, "ALL"), until, 0, false);
        if (keys.size() > 1) {
            done = done.thenCompose(held -> deliver(words("LOCK.RELEASE", "LOCK.MRELEASE"), until, 0, false));
        }

        if (mayArriveLate) {
            done.thenRun(() -> withdrawLater(nextPause));
        }
        return done;
    }

    /** Catches a request that arrives after its release: after 1, 2, 4 s and so on, up to the ttl. */
    private void withdrawLater(long pause) {
        if (pause < ttl) {
            Tasks.later(pause, () -> withdraw(2 * pause));
        }
    }

    /** Sends a release until the server has answered it. */
    private CompletableFuture<Boolean> deliver(List<String> words, double until, int failures, boolean mayHaveRun) {
        var written = new AtomicBoolean();
        var command = new Command(words, Command.ANSWER_TIME, () -> {
            written.set(true);
            return true;
        });

        return engine.link
                .send(key(), Use.COMMON, command)
                .thenApply(reply -> mayHaveRun || forAllKeys(reply.value()) != null)
                .exceptionallyCompose(thrown -> {
                    var error = LockException.of(thrown);
                    if (error.meansLost()) {
                        return completedFuture(mayHaveRun);
                    }

                    engine.log.trouble("release", error, () -> "could not release " + name());
                    if (!error.isTransient() || Clock.now() > until) {
                        throw error;
                    }

                    boolean unsure = mayHaveRun || (written.get() && error.isUnanswered());
                    return Tasks.backoff(failures).thenCompose(over -> deliver(words, until, failures + 1, unsure));
                });
    }
}
