package redislock;

import java.util.HashMap;
import java.util.Map;
import java.util.SortedMap;
import java.util.TreeMap;

/**
 * Requests that pause after a transient error. Those for one key share a pause, and go on in their original order. So
 * the waiters of this process keep their order through a restart or a failover.
 */
final class Retries {
    private final Map<String, SortedMap<Long, Runnable>> paused = new HashMap<>();

    /**
     * Runs {@code retry} after a pause.
     *
     * @param rank lower ranks go first; no two requests have the same
     * @param failures how often this request has failed before
     */
    synchronized void add(String key, long rank, int failures, Runnable retry) {
        if (!paused.containsKey(key)) {
            paused.put(key, new TreeMap<>());
            Tasks.backoff(failures).thenRunAsync(() -> take(key).values().forEach(Runnable::run), Tasks.RETRIES);
        }
        paused.get(key).put(rank, retry);
    }

    private synchronized SortedMap<Long, Runnable> take(String key) {
        return paused.remove(key);
    }
}
