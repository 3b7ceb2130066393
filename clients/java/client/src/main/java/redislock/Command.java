package redislock;

import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;
import redislock.Channel.Reply;

/** A command on its way to a server. */
final class Command {
    /** How long the server may take for a command that does not wait, in milliseconds. */
    static final int ANSWER_TIME = 5000;

    /** The name and the arguments. */
    final List<String> words;

    /** For how many milliseconds the connection may be silent before the command fails. */
    final double timeout;

    private final BooleanSupplier isWanted;
    private volatile boolean written;
    private @Nullable Double deadline;
    private boolean batched;
    private double due = Double.NEGATIVE_INFINITY;
    private @Nullable Consumer<Reply> onLateReply;

    /** Calls {@code isWanted} just before the command is written to a socket. False prevents the write. */
    Command(List<String> words, double timeout, BooleanSupplier isWanted) {
        this.words = words;
        this.timeout = timeout;
        this.isWanted = isWanted;
    }

    Command(List<String> words, double timeout) {
        this(words, timeout, () -> true);
    }

    static Command of(String... words) {
        return new Command(List.of(words), ANSWER_TIME);
    }

    /** Marks a command that may wait for the replicas, and that comes too late after this time of the clock. */
    Command paced(double latest) {
        deadline = latest;
        return this;
    }

    /** The same for a command on which no holder depends. */
    Command paced() {
        return paced(Double.POSITIVE_INFINITY);
    }

    /**
     * Lets a paced command share its write with others. A later command can then overtake it, even after {@link
     * #beginWrite}.
     *
     * @param dueTime before this time of the clock, the command is early, and in no hurry
     */
    Command batched(double dueTime) {
        batched = true;
        due = dueTime;
        return this;
    }

    /** Lets the command be written even after its timeout, and passes a reply that comes after it to the action. */
    Command onLateReply(Consumer<Reply> action) {
        onLateReply = action;
        return this;
    }

    boolean outlivesTimeout() {
        return onLateReply != null;
    }

    void receiveLate(Reply reply) {
        if (onLateReply != null) {
            onLateReply.accept(reply);
        }
    }

    double due() {
        return due;
    }

    boolean isBatched() {
        return batched;
    }

    /** The deadline for the {@link Pacer}; null if the command is written at once. */
    @Nullable
    Double deadline() {
        return deadline;
    }

    /** Returns false if the command must not be written. */
    boolean beginWrite() {
        if (!isWanted.getAsBoolean()) {
            return false;
        }

        written = true;
        return true;
    }

    /** A command that was never written has certainly not run. */
    boolean wasWritten() {
        return written;
    }

    /** Whether the server may have run this command, or may still run it, although it has failed with this error. */
    boolean mayHaveRun(LockException error) {
        return written && error.isUnanswered();
    }
}
