package redislock;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import redislock.Channel.Reply;
import redislock.Link.Use;

/** A lock that is held. It belongs to no thread: any thread may use it and close it. */
public final class Lease implements AutoCloseable {
    static final String NOT_HELD = "the server says that this owner does not hold it";

    final Term term;
    private final Acquisition request;
    private final long fence;
    private final @Nullable Channel session;
    private final Runnable disconnected;
    private final AtomicBoolean closed = new AtomicBoolean();
    private volatile LockOptions options;
    private volatile Future<?> timer = completedFuture(null);
    private CompletableFuture<?> lastRenewal = completedFuture(null);
    /** The shortest ttl of the renewals without an answer. The server may run one of them after any later renewal. */
    private volatile long unansweredTtl = Long.MAX_VALUE;

    Lease(Acquisition request, Reply grant) {
        this.request = request;
        options = request.options;
        fence = (Long) (grant.value() instanceof List<?> pair ? pair.get(1) : grant.value());
        term = new Term(request.key, Clock.deadline(grant.asked(), options.ttl), grant.asked() + options.maxHold);
        session = options.session ? grant.channel() : null;
        disconnected = () -> term.lose("its connection ended");
        if (session != null) session.tie(disconnected);
        // The holder may still be at work after a loss, so the connection stays for as long as the lease may run.
        if (session != null) term.onLost(() -> Tasks.later(options.ttl, () -> session.untie(disconnected)));
        renewAt(grant.asked() + options.ttl / 3.0);
    }

    /** The fencing token. It is higher than that of every earlier grant of the key. */
    public long fence() {
        return fence;
    }

    /** The name of this holder in the server. */
    public String owner() {
        return request.owner;
    }

    /** Whether the lease is neither lost nor closed. It asks the clock, not the server. */
    public boolean isHeld() {
        return term.left() > 0;
    }

    /** How long the lease runs without another renewal. */
    public Duration remaining() {
        return Duration.ofNanos((long) (term.left() * 1e6));
    }

    /** Throws a {@link LockLostException} if the lease is lost, and an IllegalStateException if it is closed. */
    public void check() {
        term.throwIfLost();
        if (closed.get()) throw new IllegalStateException("the lease of " + request.key + " is closed");
    }

    /** Runs the action on a background thread when the lease is lost, or now if it is. None starts after close. */
    public void onLost(Runnable action) {
        Objects.requireNonNull(action, "action");
        term.onLost(() -> Tasks.WORKERS.execute(() -> {
            if (!closed.get()) action.run();
        }));
    }

    /** Lets the lease run for its ttl from now. After a {@link LockException} it runs to its old deadline. */
    public void renew() {
        renew(Duration.ofMillis(options.ttl));
    }

    /**
     * Lets the lease run for a new ttl from now, which may be shorter. Later renewals use it, too. If a renewal with a
     * shorter ttl got no answer, that ttl counts for {@link #remaining}.
     */
    public void renew(Duration ttl) {
        LockOptions wanted = options.ttl(ttl);
        check();
        Tasks.join(renewal(() -> wanted));
        check();
    }

    /** A nested hold gets at least what it asks for. */
    void cover(LockOptions nested) {
        if (!options.renew && (nested.renew || nested.ttl > term.left())) Tasks.join(renewal(() -> nested));
    }

    /** Renewals go one after the other, since the last one decides the deadline. */
    private synchronized CompletableFuture<?> renewal(Supplier<LockOptions> wanted) {
        lastRenewal = lastRenewal.exceptionally(error -> null).thenCompose(done -> sendRenewal(wanted.get()));
        return lastRenewal;
    }

    private CompletableFuture<Void> sendRenewal(LockOptions wanted) {
        term.shortenTo(Clock.deadline(Clock.now(), wanted.ttl));
        if (!isHeld()) return completedFuture(null);
        var command = List.of("LOCK.RENEW", request.key, request.owner, "" + wanted.ttl);
        return request.link.ask(session == null ? Use.COMMON : Use.STEADY, command).handle((reply, thrown) -> {
            var error = thrown == null ? null : LockException.of(thrown);
            term.trouble = error;
            long sureTtl = Math.min(wanted.ttl, unansweredTtl);
            if (error != null && error.isUnanswered()) unansweredTtl = sureTtl;
            if (error != null && !error.meansLost()) {
                renewAt(Clock.now() + Math.min(options.ttl, sureTtl) / 10.0);
                throw error;
            }
            if (error != null || reply.value() == null) {
                term.lose(NOT_HELD);
            } else {
                options = wanted;
                term.moveTo(Clock.deadline(reply.asked(), sureTtl));
                renewAt(reply.asked() + sureTtl / 3.0);
            }
            return null;
        });
    }

    private void renewAt(double time) {
        timer.cancel(false);
        if (options.renew && isHeld()) timer = Tasks.later(time - Clock.now(), () -> renewal(() -> options));
    }

    /**
     * Runs a command only if the lock is held at that moment (Redis 7.0 or later). Returns null, a String, a number, or
     * a List of these. The command is never sent twice: after a {@link LockException} with NOANSWER it may have run.
     */
    public @Nullable Object guarded(String command, String... args) {
        var words = new ArrayList<>(List.of("LOCK.GUARD", request.key, request.owner, command));
        words.addAll(List.of(args));
        check();
        try {
            return Tasks.join(request.link.ask(Use.STEADY, words)).value();
        } catch (LockException error) {
            if (!error.code().equals("NOTHELD")) throw error;
            term.lose(NOT_HELD);
            check();
            throw error;
        }
    }

    /** Closes the lease without a release, and returns the owner for {@link Locks#takeOver}. Renewals stop. */
    public String handOver() {
        if (session != null) throw new IllegalStateException("a lease with session(true) can't leave its connection");
        check();
        stop();
        // This sends nothing. It waits for a renewal on its way, which would change the next holder's deadline.
        renewal(() -> options).join();
        return request.owner;
    }

    /**
     * Releases the lock, also in a thread that is interrupted. It waits for 5 s at most; then the release goes on in
     * the background. Throws a {@link LockLostException} if the lock was lost. A second call does nothing.
     */
    @Override
    public void close() {
        Tasks.join(release());
    }

    /** The same as {@link #close}, without blocking. */
    public CompletableFuture<Void> closeAsync() {
        return release().whenCompleteAsync((done, error) -> {}, Tasks.WORKERS);
    }

    private CompletableFuture<Void> release() {
        if (!stop()) return completedFuture(null);
        return Tasks.within(Channel.ANSWER_TIME, request.release()).handle((held, error) -> {
            if (session != null) session.untie(disconnected);
            term.throwIfLost();
            if (error != null && !LockException.of(error).mayPass()) throw LockException.of(error);
            if (error == null && !held) throw new LockLostException(request.key, Instant.now(), NOT_HELD, null);
            return null;
        });
    }

    private boolean stop() {
        if (closed.getAndSet(true)) return false;
        term.end();
        timer.cancel(false);
        return true;
    }
}
