package redislock.tests;

import static redislock.tests.Support.start;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;

/** Passes requests to a server, and can drop the replies. */
final class Proxy implements AutoCloseable {
    volatile boolean dropsReplies;
    private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
    private final Queue<Socket> sockets = new ConcurrentLinkedQueue<>();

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

    private Void copy(Socket from, Socket to, boolean replies) throws IOException {
        try (from; to) {
            byte[] bytes = new byte[4096];
            for (int count; (count = from.getInputStream().read(bytes)) > 0; ) {
                if (!(replies && dropsReplies)) to.getOutputStream().write(bytes, 0, count);
            }
            return null;
        }
    }

    String url() {
        return "redis://127.0.0.1:" + listener.getLocalPort();
    }

    /** Ends the present connections. New ones get their replies. */
    void reset() throws IOException {
        var old = List.copyOf(sockets);
        dropsReplies = false;
        for (Socket socket : old) socket.close();
    }

    @Override
    public void close() throws IOException {
        listener.close();
        reset();
    }
}
