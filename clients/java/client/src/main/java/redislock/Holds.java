package redislock;

import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;

/** Which thread holds which lock, and how often. The server knows one hold, so no lost reply can spoil the count. */
final class Holds {
    static final class Hold {
        final Lease lease;
        int reads;
        int writes;
        /** The lost hold that the thread had when it locked again. */
        private @Nullable Hold outer;

        Hold(Lease lease) {
            this.lease = lease;
        }
    }

    private record Id(String key, Thread thread) {
        Id(String key) {
            this(key, Thread.currentThread());
        }
    }

    private final Map<Id, Hold> holds = new ConcurrentHashMap<>();
    /** Lost holds stay, so that unlock can say why. Many programs never unlock them, so only the newest stay. */
    private final Queue<Map.Entry<Id, Hold>> lost = new ArrayBlockingQueue<>(1000);

    @Nullable Hold get(String key) {
        return holds.get(new Id(key));
    }

    Hold add(String key, Lease lease) {
        var hold = new Hold(lease);
        hold.outer = put(new Id(key), hold);
        if (hold.outer != null) hold.outer.outer = null;
        return hold;
    }

    void remove(String key) {
        Hold hold = holds.remove(new Id(key));
        if (hold != null && hold.outer != null) put(new Id(key), hold.outer);
    }

    List<Lease> leases(String key) {
        return holds.entrySet().stream()
                .filter(it -> it.getKey().key.equals(key))
                .map(it -> it.getValue().lease)
                .toList();
    }

    private @Nullable Hold put(Id id, Hold hold) {
        Hold before = holds.put(id, hold);
        hold.lease.term.onLost(() -> {
            while (!lost.offer(Map.entry(id, hold))) holds.entrySet().remove(lost.poll());
        });
        return before;
    }
}
