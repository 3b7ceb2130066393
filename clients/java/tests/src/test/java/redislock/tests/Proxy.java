package redislock.tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static redislock.tests.Support.start;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;

/** Passes requests to a server, and can delay them or drop the replies. */
final class Proxy implements AutoCloseable {
    volatile boolean dropsReplies;
    volatile int delay;
    private volatile String wordToKeep;
    private final CompletableFuture<String> kept = new CompletableFuture<>();
    private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
    private final Queue<Socket> sockets = new ConcurrentLinkedQueue<>();
    private final Queue<Socket> silent = new ConcurrentLinkedQueue<>();
    private final Queue<Socket> ended = new ConcurrentLinkedQueue<>();

    Proxy(Server server) throws Exception {
        start(() -> {
            while (true) {
                Socket client = listener.accept();
                var upstream = new Socket("127.0.0.1", server.port);
                sockets.add(client);
                start(() -> copy(client, upstream, false));
                start(() -> copy(upstream, client, true));
            }
        });
    }

    private Void copy(Socket from, Socket to, boolean replies) throws Exception {
        try (from; to) {
            byte[] bytes = new byte[4096];
            for (int count; (count = from.getInputStream().read(bytes)) > 0; ) {
                String words = new String(bytes, 0, count, UTF_8).replaceAll("(\r\n|[*$]\\d+)+", " ").trim();
                if (wordToKeep != null && words.contains(wordToKeep) && kept.complete(words)) break;
                Thread.sleep(delay);
                if (silent.contains(from)) {
                    continue;
                }
                boolean isDropped = replies && (dropsReplies || ended.contains(to));
                if (!isDropped) to.getOutputStream().write(bytes, 0, count);
            }
            return null;
        }
    }

    /** Keeps the first request with this word, and ends its connection. The test can deliver it late. */
    CompletableFuture<String> keepRequest(String word) {
        wordToKeep = word;
        return kept;
    }

    /** Drops the requests on the present connections, and leaves them open. New connections work. */
    void silencePresentConnections() {
        silent.addAll(sockets);
    }

    String url() {
        return "redis://127.0.0.1:" + listener.getLocalPort();
    }

    /** Ends the present connections. New ones get their replies. */
    void reset() throws IOException {
        var old = List.copyOf(sockets);
        // A reply that is on its way must not slip through before its connection is closed.
        ended.addAll(old);
        dropsReplies = false;
        for (Socket socket : old) socket.close();
    }

    @Override
    public void close() throws IOException {
        listener.close();
        reset();
    }
}
