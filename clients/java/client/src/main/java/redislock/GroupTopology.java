package redislock;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.util.ArrayList;
import java.util.List;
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
            Tasks.WORKERS.execute(() -> askAll().thenAccept(survey -> choose(survey, result)));
        }
        return found;
    }

    private CompletableFuture<Survey> askAll() {
        var survey = new Survey();
        var done = new CompletableFuture<Survey>();
        var answers = new ArrayList<CompletableFuture<?>>();

        for (String server : servers) {
            var channel = new Channel(driver, server);
            done.thenRun(channel::close);
            answers.add(channel.send(Command.of("ROLE")).whenComplete((reply, thrown) -> {
                if (thrown != null) {
                    survey.noteError(LockException.of(thrown));
                } else if (Replies.array(reply.value()).indexOf("master") == 0) {
                    survey.primaries.add(server);
                    Tasks.later(STRAGGLER_TIME, () -> done.complete(survey));
                }
            }));
        }

        Tasks.all(answers).whenComplete((all, error) -> done.complete(survey));
        return done;
    }

    /** Of several primaries, all processes choose the same: the first in the list. */
    private void choose(Survey survey, Gate<String> result) {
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

    /** What the servers have answered. */
    private static final class Survey {
        final Set<String> primaries = ConcurrentHashMap.newKeySet();
        volatile LockException error = LockException.noAnswer("no server of the list is a primary", null);

        /** A wrong login says more than a server that is down. */
        void noteError(LockException failure) {
            if (!failure.isTransient()) {
                error = failure;
            }
        }
    }
}
