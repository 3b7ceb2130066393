package redislock;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;
import redislock.Link.Route;
import redislock.Node.Use;

/** One renewal of a lease. In a quarantine it takes a second command, with RECLAIM. */
final class Renewal {
    private final Claim claim;
    private final LeaseDeadline deadline;
    private final long ttl;
    private final Use use;

    /** The token to reclaim with; null if the holder can't know that its lease has not ended. */
    private final @Nullable Long reclaimToken;

    private double timeout = Command.ANSWER_TIME;
    private boolean neverShortens;
    private Consumer<@Nullable Grant> onLateReply = grant -> {};

    Renewal(Claim claim, LeaseDeadline deadline, long ttl, Use use, @Nullable Long reclaimToken) {
        this.claim = claim;
        this.deadline = deadline;
        this.ttl = ttl;
        this.use = use;
        this.reclaimToken = reclaimToken;
    }

    /**
     * Adds GT, so that this renewal can't cut a later extension if it arrives late.
     *
     * @param lateReply takes the result if it comes after this renewal has failed with a timeout
     */
    Renewal inBackground(double longestSilence, Consumer<@Nullable Grant> lateReply) {
        onLateReply = lateReply;
        timeout = longestSilence;
        neverShortens = true;
        return this;
    }

    long ttl() {
        return ttl;
    }

    /** Completes with null if the lease is lost. */
    CompletableFuture<@Nullable Grant> send(Link link) {
        return link.at(claim.key(), this::renewOrReclaim);
    }

    /** A server in quarantine refuses a plain renewal, but takes the holder's word that its lease has not ended. */
    private CompletableFuture<@Nullable Grant> renewOrReclaim(Route route) {
        return renew(route, List.of()).exceptionallyCompose(thrown -> {
            var refusal = LockException.of(thrown);
            if (reclaimToken == null || !refusal.code().equals(LockException.QUARANTINE)) {
                throw refusal;
            }

            return renew(route, List.of("RECLAIM", reclaimToken.toString()));
        });
    }

    private CompletableFuture<@Nullable Grant> renew(Route route, List<String> reclaim) {
        List<String> words = claim.renewalWords(ttl, false);
        words.addAll(reclaim);
        if (neverShortens) {
            words.add("GT");
        } else {
            deadline.shortenTo(Clock.deadline(Clock.now(), ttl));
        }

        // The lease stops being held before its release is sent, so no reclaim follows a release.
        double end = Clock.now() + deadline.left();
        var command = new Command(words, timeout, () -> deadline.left() > 0).paced(end);
        if (neverShortens && reclaim.isEmpty()) {
            // A release can overtake a batch, so a reclaim goes alone.
            command.batched(end - ttl * 2 / 3.0);
            command.onLateReply(reply -> onLateReply.accept(claim.grantOfRenewal(reply, route, ttl)));
        }

        return claim.renew(route, route.channel(use), command, ttl).whenComplete((grant, thrown) -> {
            if (thrown != null && !neverShortens && command.mayHaveRun(LockException.of(thrown))) {
                claim.noteUnansweredRenewal(ttl);
            }
        });
    }
}
