package redislock.tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static redislock.tests.Support.start;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.regex.Pattern;

/** Passes requests to a server, and can delay them, or drop or replace the replies. */
final class Proxy implements AutoCloseable {
    volatile boolean dropsReplies;
    volatile int delay;
    volatile Server target;
    /** If set, the client gets this text of the protocol in place of each reply. */
    volatile String forgedReply;
    /** All that the clients have sent. */
    final StringBuffer requests = new StringBuffer();
    private volatile boolean away;
    private final AtomicInteger turnedAway = new AtomicInteger();
    private volatile String wordToKeep;
    private final CompletableFuture<String> kept = new CompletableFuture<>();
    private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
    private final Queue<Socket> sockets = new ConcurrentLinkedQueue<>();
    private final Queue<Socket> silent = new ConcurrentLinkedQueue<>();
    private final Queue<Socket> ended = new ConcurrentLinkedQueue<>();

    Proxy(Server server) throws Exception {
        target = server;
        start(() -> {
            while (true) {
                Socket client = listener.accept();
                if (away) {
                    client.close();
                    turnedAway.incrementAndGet();
                    continue;
                }
                var upstream = new Socket("127.0.0.1", target.port);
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
                if (!replies) {
                    requests.append(new String(bytes, 0, count, UTF_8));
                }
                String forged = forgedReply;
                if (replies && forged != null) {
                    to.getOutputStream().write(forged.getBytes(UTF_8));
                    continue;
                }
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

    /** Refuses new connections. The present ones go on working. */
    void refuseNewConnections() {
        away = true;
    }

    /** Ends all connections, runs the action, and accepts connections again when the client has failed to connect. */
    <T> T duringAnOutage(Callable<T> action) throws Exception {
        away = true;
        turnedAway.set(0);
        reset();

        T result = action.call();
        Support.until(() -> turnedAway.get() > 0);
        away = false;
        return result;
    }

    /** How many connections the last outage has refused. */
    int turnedAway() {
        return turnedAway.get();
    }

    long countRequests(String word) {
        return Pattern.compile(word, Pattern.LITERAL).matcher(requests.toString()).results().count();
    }

    int port() {
        return listener.getLocalPort();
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
