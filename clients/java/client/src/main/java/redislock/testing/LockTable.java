package redislock.testing;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.jspecify.annotations.Nullable;

/** Who holds which key, and until when. It is not thread-safe. */
final class LockTable {
    /** One owner's lease of one key. Times are milliseconds of {@link #now}. */
    static final class Entry {
        final String owner;
        final long token;
        final long limit;
        final long permits;
        final long granted = now();
        long deadline;
        boolean shared;

        Entry(Request request, long token) {
            this.owner = request.owner();
            this.token = token;
            this.limit = request.number("LIMIT", Long.MAX_VALUE);
            this.permits = request.number("PERMITS", 1);
            this.shared = request.has("SHARED");
            renew(request.ttl());
        }

        long timeLeft() {
            return deadline - now();
        }

        void renew(long ttl) {
            deadline = now() + ttl;
        }
    }

    private final Map<String, List<Entry>> entries = new HashMap<>();
    private long lastToken;

    static long now() {
        return System.nanoTime() / 1_000_000;
    }

    /** The leases of a key that have not expired. Changes to the list change the table. */
    List<Entry> holders(String key) {
        List<Entry> holders = entries.computeIfAbsent(key, unknown -> new ArrayList<>());
        holders.removeIf(entry -> entry.timeLeft() <= 0);
        return holders;
    }

    Optional<Entry> find(String key, String owner) {
        return holders(key).stream().filter(entry -> entry.owner.equals(owner)).findAny();
    }

    /** Returns the token, or null if the holders of a key don't admit the request. */
    @Nullable
    Long grant(Request request) {
        var wanted = new Entry(request, 0);
        if (!request.keys().stream().allMatch(key -> admits(key, wanted))) {
            return null;
        }

        lastToken++;
        request.keys().forEach(key -> holders(key).add(new Entry(request, lastToken)));
        return lastToken;
    }

    private boolean admits(String key, Entry wanted) {
        long permits = wanted.permits;
        long limit = wanted.limit;
        for (Entry holder : holders(key)) {
            if (!holder.shared || !wanted.shared) {
                return false;
            }
            permits += holder.permits;
            limit = Math.min(limit, holder.limit);
        }
        return permits <= limit;
    }
}
