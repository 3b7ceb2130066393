package redislock.spring;

import java.lang.System.Logger.Level;
import java.util.concurrent.ForkJoinTask;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Warns once that a lock of a registry was re-entered in a ForkJoinPool, where the caller may be another task.
 *
 * <p>ServerLock has the same warning. They share no code, because this jar must also work with an older client jar.
 */
final class ReentryWarning {
    private static final String OWN_PACKAGE = "redislock.spring.";
    private static final String LEADER_INITIATOR =
            "org.springframework.integration.support.leader.LockRegistryLeaderInitiator";

    private static final System.Logger LOGGER = System.getLogger("redislock");

    private final AtomicBoolean hasWarned = new AtomicBoolean();

    /** Call it on the thread that re-enters. A virtual thread is in no ForkJoinPool, although its carrier is. */
    void noteReentry(String key) {
        if (!ForkJoinTask.inForkJoinPool() || hasWarned.get() || isLeadersHeartbeat()) {
            return;
        }

        if (hasWarned.compareAndSet(false, true)) {
            // Keys are the user's text. A line break in one must not forge a log line.
            LOGGER.log(
                    Level.WARNING,
                    "the lock " + key.replaceAll("\\p{Cntrl}", "?") + " was re-entered in a ForkJoinPool. That pool can"
                            + " run a second task on a holder's thread, and both tasks then hold the lock. Use virtual"
                            + " threads or a ThreadPoolExecutor");
        }
    }

    /** Spring's leader election renews its lock by re-entering it. The program has not asked for that. */
    private static boolean isLeadersHeartbeat() {
        return StackWalker.getInstance()
                .walk(frames -> frames.map(StackWalker.StackFrame::getClassName)
                        .dropWhile(name -> name.startsWith(OWN_PACKAGE))
                        .limit(1)
                        .anyMatch(caller -> caller.startsWith(LEADER_INITIATOR)));
    }
}
