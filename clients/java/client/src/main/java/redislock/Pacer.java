package redislock;

import java.util.Comparator;
import java.util.NavigableSet;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * Paces the commands of one connection that may wait for the replicas. Each of them blocks the connection for a round
 * trip, and nothing can overtake a command that is written. So a backlog stays here, where the lease that ends first
 * goes first, and where it delays no release, query or request.
 *
 * <p>A server without replicas needs a deep pipeline instead. So the number of commands in flight grows for as long as
 * that does not make their replies slower.
 */
final class Pacer {
    private record Turn(double deadline, long number, Supplier<CompletableFuture<Boolean>> send) {}

    private static final int LEAST_WINDOW = 2;
    private static final int LARGEST_WINDOW = 1000;

    /** By how many milliseconds the commands in flight may delay another one. */
    private static final int TOLERATED_DELAY = 100;

    /** One turn in so many goes to the oldest command, so that renewals don't starve new holders. */
    private static final int FAIR_TURN = 8;

    /** But not while a lease has fewer milliseconds left than this: one more holder could then cost it its life. */
    private static final int URGENT_TIME = 10_000;

    private final NavigableSet<Turn> byDeadline =
            new TreeSet<>(Comparator.comparingDouble(Turn::deadline).thenComparingLong(Turn::number));
    private final NavigableSet<Turn> byAge = new TreeSet<>(Comparator.comparingLong(Turn::number));
    private long added;
    private long turnsByDeadline;
    private int inFlight;
    private int window = LEAST_WINDOW;
    private double fastestReply = Double.POSITIVE_INFINITY;

    /**
     * Calls {@code send} when it is the turn of a command with this deadline. Its future says whether the reply has a
     * token: no other reply waits for the replicas, so no other shows how far away they are.
     */
    void add(double deadline, Supplier<CompletableFuture<Boolean>> send) {
        synchronized (this) {
            var turn = new Turn(deadline, added++, send);
            byDeadline.add(turn);
            byAge.add(turn);
        }
        sendMore();
    }

    private void sendMore() {
        for (Turn turn = next(); turn != null; turn = next()) {
            double sent = Clock.now();
            turn.send().get().whenComplete((granted, error) -> ended(Clock.now() - sent, error == null && granted));
        }
    }

    private synchronized @Nullable Turn next() {
        if (inFlight >= window || byAge.isEmpty()) {
            return null;
        }

        inFlight++;
        Turn turn = byDeadline.first();
        turnsByDeadline++;
        if (turnsByDeadline >= FAIR_TURN && turn.deadline() > Clock.now() + URGENT_TIME) {
            turn = byAge.first();
            turnsByDeadline = 0;
        }

        byAge.remove(turn);
        byDeadline.remove(turn);
        return turn;
    }

    private synchronized void ended(double time, boolean granted) {
        inFlight--;
        if (granted) {
            adjustWindow(time);
        } else {
            // This turn has cost no round trip to the replicas, so withdrawn commands leave the queue quickly.
            turnsByDeadline = FAIR_TURN;
        }

        if (!byAge.isEmpty()) {
            // Another thread goes on, because thousands of commands that fail at once would overflow this one's stack.
            Tasks.RETRIES.execute(this::sendMore);
        } else if (inFlight == 0) {
            window = LEAST_WINDOW;
            fastestReply = Double.POSITIVE_INFINITY;
        }
    }

    private void adjustWindow(double replyTime) {
        fastestReply = Math.min(fastestReply, replyTime);
        if (replyTime > fastestReply + TOLERATED_DELAY) {
            window = Math.max(LEAST_WINDOW, window - 1);
        } else if (!byAge.isEmpty()) {
            window = Math.min(LARGEST_WINDOW, window + 1);
        }
    }
}
