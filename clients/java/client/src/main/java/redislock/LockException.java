package redislock;

import java.net.ConnectException;
import java.net.NoRouteToHostException;
import java.net.UnknownHostException;
import java.util.Arrays;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeoutException;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/** A request failed: the server replied with an error, or did not reply. */
public class LockException extends RuntimeException {
    static final String NO_MAILBOX = "NOMAILBOX";
    static final String DEADLOCK = "DEADLOCK";
    static final String QUARANTINE = "QUARANTINE";
    static final String NO_PERMISSION = "NOPERM";

    private static final long serialVersionUID = 1;
    private static final String NO_ANSWER = "NOANSWER";
    private static final String SERVER_SAID = ". The server said: ";

    /** The server granted nothing, and may do so soon. REPLACED comes when an older request reaches it late. */
    private static final Set<String> TRANSIENT = Set.of(
            NO_ANSWER,
            NO_MAILBOX,
            "ASK",
            "BUSY",
            "CLUSTERDOWN",
            "LOADING",
            "MASTERDOWN",
            "MISCONF",
            "MOVED",
            "NOREPLICAS",
            "OOM",
            QUARANTINE,
            "QUEUEFULL",
            "READONLY",
            "REPLACED",
            "TRYAGAIN",
            "UNBLOCKED");

    /** The last clause of some errors tells a client what to send next. This library does that, and its user can't. */
    private static final Pattern ADVICE_FOR_CLIENTS = Pattern.compile(
            "[.:] (?:[Ss]end LOCK\\.NEXT|create one with LOCK\\.NEXT|If the conditions under RECLAIM).*");

    private final String code;

    /**
     * Makes an error, for example for a stub in a test.
     *
     * @param code its {@link #code}, such as NOANSWER for a server that is down
     * @param message its message
     * @param cause its cause, or null
     */
    public LockException(String code, String message, @Nullable Throwable cause) {
        super(Objects.requireNonNull(message, "message"), cause);
        this.code = Objects.requireNonNull(code, "code");
    }

    /**
     * Returns the code of this error.
     *
     * @return the first word of the server's error, such as WRONGTYPE or DEADLOCK; NOANSWER if the connection failed;
     *     otherwise an empty string
     */
    public String code() {
        return code;
    }

    static LockException ofServer(String error) {
        String message = ADVICE_FOR_CLIENTS.matcher(error).replaceFirst("");

        // LOCK.NEXT follows another command of the module, so a server that lacks it does have the module.
        if (error.matches("(?s)ERR unknown (option '|command .LOCK\\.NEXT).*")) {
            message =
                    "the redislock module is older than this library, and must be upgraded first" + SERVER_SAID + error;
        } else if (error.matches("(?s)ERR unknown command .LOCK\\..*")) {
            message = "the server lacks the redislock module: build it with `make release` in redislock's sources, and"
                    + " add `loadmodule /path/to/libredislock.so` to the server's configuration" + SERVER_SAID + error;
        }
        return new LockException(error.split(" ", 2)[0], message, null);
    }

    static LockException noAnswer(String why, @Nullable Throwable cause) {
        return new LockException(NO_ANSWER, why, cause);
    }

    static LockException silence(double ms) {
        return noAnswer("the server did not answer within " + (long) ms + " ms", new TimeoutException());
    }

    static LockException wokeTooLate(String name) {
        String message = "the lease of " + name + " was over each time that the calling thread could continue:"
                + " the ttl is too short for this process, so raise it";
        return new LockException("", message, null);
    }

    static LockException locksClosed() {
        return new LockException("", "this Locks object is closed", null);
    }

    static LockException clientClosed() {
        return new LockException("", "the program's Redis client is closed", null);
    }

    static LockException of(Throwable error) {
        Throwable cause = error instanceof CompletionException ? error.getCause() : error;
        return cause instanceof LockException known ? known : new LockException("", cause.toString(), cause);
    }

    /** The same error, with the stack of the calling thread. */
    LockException copy() {
        return new LockException(code, getMessage(), getCause());
    }

    /** The same error of the server, with advice that only its receiver can give. */
    LockException withAdvice(String advice) {
        return new LockException(code, advice + SERVER_SAID + getMessage(), getCause());
    }

    boolean isUnanswered() {
        return code.equals(NO_ANSWER);
    }

    /**
     * Returns whether the same call may succeed later.
     *
     * @return true for a lost connection, a restart, a failover, a server that is out of memory, and the like
     */
    public boolean isTransient() {
        return TRANSIENT.contains(code) || isAtMaxClients();
    }

    /** The server has no code of its own for this. It has run nothing, and closes the connection. */
    boolean isAtMaxClients() {
        return getMessage().startsWith("ERR max number of clients");
    }

    /** Whether a connection has failed: that of the command, or that of its mailbox. */
    boolean isUnreachable() {
        return isUnanswered() || (getCause() instanceof LockException cause && cause.isUnanswered());
    }

    /** Whether a connection has ended, in contrast to a connect that was refused, or a timeout. */
    boolean isReset() {
        return isUnreachable() && !showsOutage(this);
    }

    /** Timeouts have no common superclass. Jedis adds the error of each address as a suppressed one. */
    private static boolean showsOutage(Throwable error) {
        return error instanceof ConnectException
                || error instanceof NoRouteToHostException
                || error instanceof UnknownHostException
                || error.getClass().getName().endsWith("TimeoutException")
                || Arrays.stream(error.getSuppressed()).anyMatch(LockException::showsOutage)
                || (error.getCause() != null && showsOutage(error.getCause()));
    }

    /** Whether the server says that the owner does not hold the lock. */
    boolean meansLost() {
        return code.equals("NOTHELD") || code.equals("WRONGTYPE");
    }
}
