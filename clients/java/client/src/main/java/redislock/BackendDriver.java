package redislock;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/** Passes commands to a {@link Backend} in this process. */
record BackendDriver(Backend backend) implements Driver, Driver.Wire {
    @Override
    public Topology topology(Consumer<String> replaced) {
        return Topology.SINGLE;
    }

    @Override
    public Wire connect(String address, Runnable ended) {
        return this;
    }

    @Override
    public void send(List<String> command, CompletableFuture<@Nullable Object> reply) {
        Tasks.forward(Tasks.attempt(() -> backend.answer(command)), reply);
    }

    @Override
    public CompletableFuture<?> close() {
        return completedFuture(null);
    }

    /** A test of an outage need not take seconds. */
    @Override
    public double defaultRetryFor() {
        return 0;
    }

    @Override
    public boolean isClosed() {
        return false;
    }

    @Override
    public LockException translate(Throwable error) {
        return LockException.of(error);
    }
}
