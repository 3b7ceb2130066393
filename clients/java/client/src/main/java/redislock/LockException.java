package redislock;

import java.util.Set;
import java.util.concurrent.CompletionException;
import org.jspecify.annotations.Nullable;

/** A request failed: the server replied with an error, or did not reply. */
public class LockException extends RuntimeException {
    private static final long serialVersionUID = 1;
    private static final String NO_ANSWER = "NOANSWER";
    // The server granted nothing, and may do so soon. REPLACED comes when an older request reaches the server late.
    private static final Set<String> PASSING = Set.of(
            NO_ANSWER, "MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "UNBLOCKED", "REPLACED", "LOADING", "BUSY", "OOM",
            "READONLY", "MASTERDOWN", "NOREPLICAS", "MISCONF", "QUEUEFULL", "QUARANTINE");

    private final String code;

    LockException(String code, String message, @Nullable Throwable cause) {
        super(message, cause);
        this.code = code;
    }

    /** The first word of the server's error, such as WRONGTYPE; NOANSWER if the connection failed; else empty. */
    public String code() {
        return code;
    }

    static LockException ofServer(String error) {
        String hint = error.matches("(?s)ERR unknown command .LOCK\\..*")
                ? "the server lacks the redislock module: build it with `make release` in redislock's sources, and add"
                        + " `loadmodule /path/to/libredislock.so` to the server's configuration. The server said: "
                : "";
        return new LockException(error.split(" ", 2)[0], hint + error, null);
    }

    static LockException noAnswer(String why, @Nullable Throwable cause) {
        return new LockException(NO_ANSWER, why, cause);
    }

    static LockException of(Throwable error) {
        Throwable cause = error instanceof CompletionException ? error.getCause() : error;
        return cause instanceof LockException known ? known : new LockException("", cause.toString(), cause);
    }

    boolean isUnanswered() {
        return code.equals(NO_ANSWER);
    }

    /** Whether the same request may succeed later. */
    boolean mayPass() {
        return PASSING.contains(code);
    }

    /** Whether the server says that the owner does not hold the lock. */
    boolean meansLost() {
        return code.equals("NOTHELD") || code.equals("WRONGTYPE");
    }
}
