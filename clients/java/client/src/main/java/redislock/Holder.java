package redislock;

import java.time.Duration;
import java.util.Comparator;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * One holder of a lock, as the server sees it. {@link Locks#holders} returns them.
 *
 * @param owner its name in the server; empty for the lock of another library
 * @param label its {@link LockOptions#label label}; empty if it has none
 * @param host the name of its machine; null if no redislock package has made the owner
 * @param process its process id; null if no redislock package has made the owner
 * @param fence its fencing token; 0 for the lock of another library
 * @param age the time since its grant; zero for the lock of another library
 * @param remaining how long its lease runs without a renewal; negative if another library's lock never expires
 * @param shared whether it is a reader, or has a permit of a semaphore
 * @param permits how many {@link LockOptions#permits permits} it has; 1 for a lock without weights
 */
public record Holder(
        String owner,
        String label,
        @Nullable String host,
        @Nullable Long process,
        long fence,
        Duration age,
        Duration remaining,
        boolean shared,
        int permits) {
    /**
     * Makes a holder of one permit.
     *
     * @param owner its name in the server
     * @param label its label
     * @param host the name of its machine, or null
     * @param process its process id, or null
     * @param fence its fencing token
     * @param age the time since its grant
     * @param remaining how long its lease runs without a renewal
     * @param shared whether it is a reader, or has a permit of a semaphore
     */
    public Holder(
            String owner,
            String label,
            @Nullable String host,
            @Nullable Long process,
            long fence,
            Duration age,
            Duration remaining,
            boolean shared) {
        this(owner, label, host, process, fence, age, remaining, shared, 1);
    }

    /** Reads the reply to LOCK.INFO. The oldest grant comes first. */
    static List<Holder> allIn(@Nullable Object info) {
        if (info == null) {
            return List.of();
        }

        String mode = Replies.text(Replies.field(info, "mode"));
        return Replies.array(Replies.field(info, "holders")).stream()
                .map(fields -> of(fields, mode))
                .sorted(Comparator.comparingLong(Holder::fence))
                .toList();
    }

    private static Holder of(Object fields, String mode) {
        Duration remaining = Duration.ofMillis(Replies.number(Replies.field(fields, "ttl")));
        if (mode.equals("foreign")) {
            return new Holder("", "", null, null, 0, Duration.ZERO, remaining, false);
        }

        String owner = Replies.text(Replies.field(fields, "owner"));
        long fence = Replies.token(Replies.field(fields, "fence"));
        Duration age = Duration.ofMillis(Replies.number(Replies.field(fields, "held")));
        Object weight = Replies.field(fields, "permits");
        int permits = weight == null ? 1 : (int) Replies.count(weight);
        boolean shared = mode.equals("shared");

        Origin origin = Origin.of(owner);
        return new Holder(
                owner, origin.label(), origin.host(), origin.process(), fence, age, remaining, shared, permits);
    }
}
