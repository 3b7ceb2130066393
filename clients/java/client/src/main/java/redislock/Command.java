package redislock;

import java.util.List;
import java.util.function.BooleanSupplier;

/**
 * A command on its way to a server.
 *
 * @param words its name and arguments
 * @param patience for how many milliseconds the connection may be silent before the command fails
 * @param beforeWrite runs just before the command is written to a socket, and can prevent that by returning false
 */
record Command(List<String> words, double patience, BooleanSupplier beforeWrite) {
    /** How long the server may take for a command that does not wait, in milliseconds. */
    static final int ANSWER_TIME = 5000;

    Command(List<String> words, double patience) {
        this(words, patience, () -> true);
    }

    static Command of(String... words) {
        return new Command(List.of(words), ANSWER_TIME);
    }
}
