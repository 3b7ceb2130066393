package redislock;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/** Finds the primary in a fixed list of servers by ROLE. It asks again when that server fails or refuses writes. */
final class GroupTopology implements Topology {
    /** After one server has said that it is a primary, the others have this many milliseconds to answer. */
    private static final int STRAGGLER_TIME = 250;

    /** The least time between two surveys, in milliseconds. */
    private static final int SURVEY_PAUSE = 500;

    private final Driver driver;
    private final List<String> servers;
    private final Consumer<String> replaced;
    private volatile @Nullable String primary;

    // The last survey.
    private Gate<String> found = new Gate<>();
    private double nextSurvey = Double.NEGATIVE_INFINITY;

    GroupTopology(Driver driver, List<String> servers, Consumer<String> replaced) {
        this.driver = driver;
        this.servers = servers;
        this.replaced = replaced;
    }

    @Override
    public CompletableFuture<String> serverOf(String key) {
        String known = primary;
        return known != null ? completedFuture(known) : survey().pass();
    }

    @Override
    public void suspect(String address) {
        survey();
    }

    /** Starts a survey, unless one is under way or recent. */
    private synchronized Gate<String> survey() {
        if (Clock.now() > nextSurvey) {
            var result = new Gate<String>();
            found = result;
            nextSurvey = Clock.now() + Command.ANSWER_TIME;
            Tasks.WORKERS.execute(() -> findPrimary(result));
        }
        return found;
    }

    /** Blocks a platform thread. Renewals wait for the result, and a virtual thread may find all carriers busy. */
    private void findPrimary(Gate<String> result) {
        var survey = new Survey();
        servers.forEach(server -> survey.ask(server, new Channel(driver, server)));
        survey.finish();

        // Of several primaries, all processes choose the same: the first in the list.
        String chosen =
                servers.stream().filter(survey.primaries::contains).findFirst().orElse(null);
        String former;
        synchronized (this) {
            nextSurvey = Clock.now() + SURVEY_PAUSE;
            former = primary;
            primary = chosen != null ? chosen : former;
        }

        if (chosen == null) {
            result.fail(survey.error);
            return;
        }
        if (former != null && !former.equals(chosen)) {
            replaced.accept(former);
        }
        result.open(chosen);
    }

    /** Asks all servers concurrently, and collects their answers. */
    private static final class Survey {
        final Set<String> primaries = ConcurrentHashMap.newKeySet();
        volatile LockException error = LockException.noAnswer("no server of the list is a primary", null);

        private final Map<Channel, CompletableFuture<?>> answers = new HashMap<>();
        private final CompletableFuture<String> firstPrimary = new CompletableFuture<>();

        void ask(String server, Channel channel) {
            answers.put(channel, channel.send(Command.of("ROLE")).whenComplete((reply, thrown) -> {
                if (thrown == null && Replies.array(reply.value()).indexOf("master") == 0) {
                    primaries.add(server);
                    firstPrimary.complete(server);
                } else if (thrown != null && !LockException.of(thrown).isTransient()) {
                    // A wrong login says more than a server that is down.
                    error = LockException.of(thrown);
                }
            }));
        }

        /** Waits for the answers, and closes the connections. */
        void finish() {
            var allAnswers = Tasks.all(answers.values());
            Blocker.await(Double.POSITIVE_INFINITY, CompletableFuture.anyOf(firstPrimary, allAnswers));
            Blocker.await(STRAGGLER_TIME, allAnswers);

            answers.keySet().forEach(Channel::close);
        }
    }
}
