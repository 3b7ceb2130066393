package redislock;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** What this package needs of Lettuce or Jedis. */
interface Driver {
    /** In place of "host:port": the client's server, or any node of its cluster. */
    String ANY = "";

    /** One socket. It never connects again, and sends nothing twice. No method blocks. */
    interface Wire {
        /** The reply is null, a String, a number, or a List of these. A map is a flat list. */
        void send(List<String> command, CompletableFuture<@Nullable Object> reply);

        CompletableFuture<?> close();
    }

    /** Opens a socket with the settings of the program's client, and blocks. Runs {@code ended} when it ends. */
    Wire connect(String address, Runnable ended) throws Exception;

    /** The addresses of the nodes of a cluster; only {@link #ANY} for other clients. It may block. */
    List<String> nodes();

    /** Asks a cluster for its nodes again, and blocks. */
    void refresh();

    int slot(String key);

    /** Tells the server's errors from those of the connection. */
    LockException translate(Throwable error);
}
