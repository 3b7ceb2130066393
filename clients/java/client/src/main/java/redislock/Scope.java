package redislock;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/** Runs asynchronous work under a lock. The caller's future never carries the lease, so no cancellation can drop it. */
final class Scope {
    private Scope() {}

    static <T extends @Nullable Object> CompletableFuture<T> run(
            CompletableFuture<Lease> request, Function<Lease, ? extends CompletionStage<T>> work) {
        var result = new CompletableFuture<T>();
        result.whenComplete((value, error) -> request.cancel(false));

        request.whenCompleteAsync(
                (lease, error) -> {
                    if (error != null) {
                        result.completeExceptionally(error);
                    } else if (result.isDone()) {
                        lease.closeAsync();
                    } else {
                        releaseAfter(completedFuture(lease).thenCompose(work), lease, result);
                    }
                },
                Tasks.CALLBACKS);
        return result;
    }

    private static <T extends @Nullable Object> void releaseAfter(
            CompletableFuture<T> work, Lease lease, CompletableFuture<T> result) {
        work.whenComplete((value, workError) -> lease.closeAsync().whenComplete((done, releaseError) -> {
            Throwable error = workError != null ? workError : releaseError;
            if (error == null) {
                result.complete(value);
            } else {
                result.completeExceptionally(error);
            }
        }));
    }
}
