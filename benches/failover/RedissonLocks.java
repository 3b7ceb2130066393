import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.redisson.config.ReadMode;

/**
 * Lets locks.py use Redisson's {@code RLock} with its default settings.
 *
 * <p>The arguments are the port of a Sentinel, and those of the servers. It prints its own port when it is ready, and
 * there it reads lines of the forms {@code acquire PORT KEY TTL} and {@code release PORT KEY}. {@code hold PORT KEY} takes
 * a lock that Redisson's watchdog renews, and {@code check PORT KEY} asks whether it is still held; these two follow the
 * Sentinel. Its replies are those of Redis.
 */
public final class RedissonLocks {
    /** The thread id under which all long locks are held. */
    private static final long HOLDER = 1;

    private final RedissonClient following;
    private final Map<String, RedissonClient> clients = new HashMap<>();

    private RedissonLocks(String[] ports) {
        Config sentinel = new Config();
        sentinel.useSentinelServers()
                .setMasterName("locks")
                .addSentinelAddress("redis://127.0.0.1:" + ports[0])
                .setReadMode(ReadMode.MASTER);
        following = Redisson.create(sentinel);

        for (String port : Arrays.copyOfRange(ports, 1, ports.length)) {
            // With useSingleServer(), Redisson would not wait for the replicas.
            Config config = new Config();
            config.useMasterSlaveServers().setMasterAddress("redis://127.0.0.1:" + port).setReadMode(ReadMode.MASTER);
            clients.put(port, Redisson.create(config));
        }
    }

    /**
     * Serves until the process is killed.
     *
     * @param ports the port of a Sentinel, and those of all servers that may be the primary
     * @throws IOException if it can't listen
     */
    public static void main(String[] ports) throws IOException {
        RedissonLocks locks = new RedissonLocks(ports);

        try (ServerSocket listener = new ServerSocket(0, 50, InetAddress.getLoopbackAddress())) {
            System.out.println(listener.getLocalPort());

            while (true) {
                // An RLock belongs to a thread, so each connection has one.
                Socket socket = listener.accept();
                new Thread(() -> locks.serve(socket)).start();
            }
        }
    }

    private void serve(Socket socket) {
        try (socket) {
            var requests = new BufferedReader(new InputStreamReader(socket.getInputStream(), StandardCharsets.UTF_8));
            var replies = new PrintStream(socket.getOutputStream(), true, StandardCharsets.UTF_8);

            for (String request = requests.readLine(); request != null; request = requests.readLine()) {
                replies.print(answer(request.split(" ")) + "\r\n");
            }
        } catch (IOException closed) {
            // The client has given up on this server.
        }
    }

    private String answer(String[] words) {
        RLock lock = clients.get(words[1]).getLock(words[2]);

        try {
            if (words[0].equals("hold")) {
                return following.getLock(words[2]).tryLockAsync(HOLDER).toCompletableFuture().join() ? ":1" : ":0";
            }
            if (words[0].equals("check")) {
                return following.getLock(words[2]).isHeldByThread(HOLDER) ? ":1" : ":0";
            }
            if (words[0].equals("release")) {
                lock.unlock();
                return "+OK";
            }

            return lock.tryLock(0, Long.parseLong(words[3]), TimeUnit.MILLISECONDS) ? ":1" : ":0";
        } catch (InterruptedException | RuntimeException error) {
            return "-ERR " + error.getClass().getSimpleName();
        }
    }
}
