package redislock;

import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;

/** Which thread holds which lock, and how often. The server knows one hold, so no lost reply can spoil the count. */
final class Holds {
    /** A thread's holds of one key. */
    static final class Hold {
        final String key;
        final Lease lease;
        int reads;
        int writes;

        /** The mode in the server. */
        boolean exclusive;

        private final Thread thread = Thread.currentThread();

        /** The holds of all keys of the lease. It is released when none of them counts a hold. */
        private final List<Hold> group;

        /** The lost hold that the thread had when it locked again. */
        private @Nullable Hold outer;

        private Hold(String key, Lease lease, boolean exclusive, List<Hold> group) {
            this.key = key;
            this.lease = lease;
            this.exclusive = exclusive;
            this.group = group;
        }
    }

    /** The holds of each thread, in the order in which it took them. */
    private final Map<Thread, Map<String, Hold>> threads = new ConcurrentHashMap<>();

    /** Lost holds stay, so that unlock can say why. Many programs never unlock them, so only the newest stay. */
    private final Queue<Hold> lost = new ArrayBlockingQueue<>(1000);

    /** The current thread's hold, which may be lost. */
    @Nullable
    Hold get(String key) {
        return threads.getOrDefault(Thread.currentThread(), Map.of()).get(key);
    }

    /** Gives the current thread a hold for each key of the lease, with a count of zero. */
    List<Hold> add(Lease lease, boolean exclusive) {
        var group = new ArrayList<Hold>();
        for (String key : lease.claim.keys) {
            var hold = new Hold(key, lease, exclusive, group);
            group.add(hold);

            hold.outer = get(key);
            if (hold.outer != null) {
                hold.outer.outer = null;
            }
            put(hold);
        }
        return group;
    }

    /** Forgets the lease of this hold if the thread has given back all its holds, and says whether it did. */
    boolean removeIfUnused(Hold hold) {
        for (Hold member : hold.group) {
            if (member.reads + member.writes > 0) {
                return false;
            }
        }

        for (Hold member : hold.group) {
            remove(member);
            if (member.outer != null) {
                put(member.outer);
            }
        }
        return true;
    }

    /** The leases that the current thread can't release while it waits: the newest, as many as the server takes. */
    List<Lease> leasesOfThread() {
        Map<String, Hold> own = threads.get(Thread.currentThread());
        if (own == null) {
            return List.of();
        }

        var oldestFirst = new ArrayList<>(own.values());
        var leases = new LinkedHashSet<Lease>();
        for (int i = oldestFirst.size() - 1; i >= 0 && leases.size() < LockOptions.MAX_HOLDING; i--) {
            Lease lease = oldestFirst.get(i).lease;
            if (lease.isHeld()) {
                leases.add(lease);
            }
        }
        return List.copyOf(leases);
    }

    /** The leases of all threads for a key. */
    List<Lease> leasesOfKey(String key) {
        return threads.values().stream()
                .map(own -> own.get(key))
                .filter(Objects::nonNull)
                .map(hold -> hold.lease)
                .toList();
    }

    private void put(Hold hold) {
        threads.compute(hold.thread, (thread, known) -> {
            Map<String, Hold> own = known != null ? known : Collections.synchronizedMap(new LinkedHashMap<>(4));
            own.remove(hold.key);
            own.put(hold.key, hold);
            return own;
        });

        hold.lease.term.onLost(() -> {
            while (!lost.offer(hold)) {
                Hold oldest = lost.poll();
                if (oldest != null) {
                    remove(oldest);
                }
            }
        });
    }

    private void remove(Hold hold) {
        threads.computeIfPresent(hold.thread, (thread, own) -> {
            own.remove(hold.key, hold);
            return own.isEmpty() ? null : own;
        });
    }
}
