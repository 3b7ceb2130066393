package redislock;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * What takes the place of the server for {@link redislock.testing.InMemoryLocks}. It is public only because that class
 * is in another package, and may change in any release.
 *
 * @hidden
 */
public interface Backend {
    /**
     * Answers a command.
     *
     * @param command its name and arguments
     * @return null, a String, a Long or a List of these; or a LockException
     */
    CompletableFuture<@Nullable Object> answer(List<String> command);

    /**
     * Lets the backend tell a holder of a loss at once.
     *
     * @param lose takes the owner
     */
    default void onLoss(Consumer<String> lose) {}
}
