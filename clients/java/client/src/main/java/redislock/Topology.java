package redislock;

import java.util.List;
import java.util.concurrent.CompletableFuture;

/** Knows which server has a key: a single server, a primary behind Sentinel, or a node of a cluster. */
interface Topology {
    /** One server, at the address that the program's client has. */
    Topology SINGLE = key -> CompletableFuture.completedFuture("the server");

    /** The address of the key's primary. It is known at once, except for the first commands. */
    CompletableFuture<String> serverOf(String key);

    /** The addresses of all primaries. */
    default CompletableFuture<List<String>> servers() {
        return serverOf("").thenApply(List::of);
    }

    /** Takes note that a server fails or is silent, so another one may have taken over. */
    default void suspect(String address) {}

    /** Takes note of a cluster's MOVED. */
    default void moved(int slot, String address) {}

    /** Runs several times a second while a connection is open, or a lease is renewed. */
    default void maintain() {}

    /** Runs when neither is the case any more. The next command may come much later, or never. */
    default void rest() {}

    default void close() {}
}
