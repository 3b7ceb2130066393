package redislock;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReferenceArray;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.function.ToIntFunction;
import org.jspecify.annotations.Nullable;

/**
 * The slot map of a cluster. The libraries have one, too, but they wait for every node when they load it. This one
 * takes the first answer, so a node that hangs affects only its own keys.
 */
final class ClusterTopology implements Topology {
    private static final int SLOTS = 16_384;

    /** If a node has not answered after this many milliseconds, the next one is asked as well. */
    private static final int HEAD_START = 250;

    /** The least time between two surveys, in milliseconds. */
    private static final int SURVEY_PAUSE = 500;

    private final Driver driver;
    private final Supplier<Collection<String>> seeds;

    /** Runs when no known node gives the map. It may find new seeds, and must not block. */
    private final Runnable rediscover;

    private final ToIntFunction<String> slotOf;
    private final Consumer<String> replaced;
    private final AtomicReferenceArray<@Nullable String> primaries = new AtomicReferenceArray<>(SLOTS);

    /** The node that answered last. It gets the keys of unknown slots, and redirects them. */
    private volatile @Nullable String guide;

    private Set<String> knownPrimaries = Set.of();
    private Set<String> knownNodes = Set.of();
    private @Nullable Survey survey;

    ClusterTopology(
            Driver driver,
            Supplier<Collection<String>> seeds,
            Runnable rediscover,
            ToIntFunction<String> slotOf,
            Consumer<String> replaced) {
        this.driver = driver;
        this.seeds = seeds;
        this.rediscover = rediscover;
        this.slotOf = slotOf;
        this.replaced = replaced;
    }

    @Override
    public CompletableFuture<String> serverOf(String key) {
        if (guide != null) {
            return CompletableFuture.completedFuture(lookUp(key));
        }
        return survey("").answered.pass().thenApply(node -> lookUp(key));
    }

    @Override
    public CompletableFuture<List<String>> servers() {
        return survey("").answered.pass().thenApply(this::primariesOr);
    }

    private synchronized List<String> primariesOr(String node) {
        return knownPrimaries.isEmpty() ? List.of(node) : List.copyOf(knownPrimaries);
    }

    private String lookUp(String key) {
        String primary = primaries.get(slotOf.applyAsInt(key));
        return primary != null ? primary : guide;
    }

    @Override
    public void suspect(String address) {
        survey(address);
    }

    @Override
    public void moved(int slot, String address) {
        primaries.set(slot, address);
        // Slots seldom move alone.
        survey("");
    }

    /** Starts a survey, unless the last one is recent. A survey that only waits for hung nodes prevents no other. */
    private synchronized Survey survey(String suspect) {
        if (survey != null && Clock.now() < survey.began + SURVEY_PAUSE) {
            return survey;
        }
        if (survey != null && !survey.over.get() && Clock.now() < survey.began + Command.ANSWER_TIME) {
            return survey;
        }

        var candidates = new LinkedHashSet<>(knownNodes);
        candidates.addAll(seeds.get());
        var nodes = new ArrayList<>(candidates);
        Collections.shuffle(nodes);
        if (nodes.remove(suspect)) {
            nodes.add(suspect);
        }

        survey = new Survey(nodes, suspect);
        Tasks.WORKERS.execute(survey::askNext);
        return survey;
    }

    /** Takes the reply to CLUSTER SLOTS: for each range its first and last slot, its primary, and its replicas. */
    private void learn(String source, List<?> ranges) {
        var nodes = new HashSet<String>();
        var newPrimaries = new HashSet<String>();
        var map = new String[SLOTS];
        for (Object entry : ranges) {
            List<?> range = (List<?>) entry;
            List<String> members = range.subList(2, range.size()).stream()
                    .map(member -> address(source, (List<?>) member))
                    .toList();
            int first = ((Long) range.get(0)).intValue();
            int last = ((Long) range.get(1)).intValue();

            Arrays.fill(map, first, last + 1, members.get(0));
            newPrimaries.add(members.get(0));
            nodes.addAll(members);
        }

        Set<String> former;
        synchronized (this) {
            for (int slot = 0; slot < SLOTS; slot++) {
                primaries.set(slot, map[slot]);
            }
            former = new HashSet<>(knownPrimaries);
            knownPrimaries = newPrimaries;
            knownNodes = nodes;
        }

        former.removeAll(newPrimaries);
        former.forEach(replaced);
    }

    /** Without a map, only a redirection by the guide can tell where the slots of a failed node are now. */
    private synchronized void forgetSlotsOf(String address) {
        for (int slot = 0; slot < SLOTS; slot++) {
            if (address.equals(primaries.get(slot))) {
                primaries.set(slot, null);
            }
        }
    }

    private static String address(String source, List<?> member) {
        String host = member.get(0) instanceof String name ? name : "";
        return resolve(source, host + ":" + member.get(1));
    }

    /** A node that does not know its public name gives only a port, and means the host at which it was reached. */
    static String resolve(String source, String address) {
        return address.lastIndexOf(':') == 0 ? source.substring(0, source.lastIndexOf(':')) + address : address;
    }

    /** Asks one node after the other for the slot map, until one answers. */
    private final class Survey {
        private final List<String> nodes;
        private final String suspect;
        private final double began = Clock.now();
        private final Gate<String> answered = new Gate<>();
        private final AtomicBoolean over = new AtomicBoolean();
        private final AtomicInteger asked = new AtomicInteger();
        private final AtomicInteger failed = new AtomicInteger();

        Survey(List<String> nodes, String suspect) {
            this.suspect = suspect;
            this.nodes = nodes;
        }

        void askNext() {
            if (nodes.isEmpty()) {
                answered.fail(LockException.clientClosed());
            }
            int index = asked.getAndIncrement();
            if (over.get()) {
                return;
            }
            if (index >= nodes.size()) {
                rediscover.run();
                return;
            }

            String node = nodes.get(index);
            var channel = new Channel(driver, node);
            Tasks.later(HEAD_START, this::askNext);
            channel.send(Command.of("CLUSTER", "SLOTS")).whenComplete((reply, thrown) -> {
                channel.close();
                if (thrown == null) {
                    succeed(node, (List<?>) reply.value());
                } else {
                    fail(node, LockException.of(thrown));
                }
            });
        }

        private void succeed(String node, List<?> ranges) {
            if (over.getAndSet(true)) {
                return;
            }

            if (ranges.isEmpty()) {
                forgetSlotsOf(suspect);
                rediscover.run();
            } else {
                learn(node, ranges);
            }
            guide = node;
            answered.open(node);
        }

        private void fail(String node, LockException error) {
            if (error.code().equals("NOPERM")) {
                // Without the right to read the map, MOVED teaches it slot by slot.
                succeed(node, List.of());
            } else if (failed.incrementAndGet() < nodes.size()) {
                askNext();
            } else {
                over.set(true);
                rediscover.run();
                answered.fail(error);
            }
        }
    }
}
