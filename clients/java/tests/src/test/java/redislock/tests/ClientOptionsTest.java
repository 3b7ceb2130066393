package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.until;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.TimeoutOptions;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.event.command.CommandListener;
import io.lettuce.core.event.command.CommandStartedEvent;
import io.lettuce.core.protocol.ProtocolVersion;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutionException;
import org.junit.jupiter.api.Test;
import redislock.Lease;
import redislock.Locks;

/** The limits that a program sets for its own Lettuce commands cost no lease. */
class ClientOptionsTest extends Fixture {
    private static final int QUEUE_SIZE = 16;
    private static final int LEASES = 3000;
    private static final Duration TTL = Duration.ofSeconds(12);
    private static final String NAMED = "?clientName=shop";

    private static final ClientOptions SMALL_QUEUE =
            ClientOptions.builder().requestQueueSize(QUEUE_SIZE).build();

    private final Queue<String> commandsSeenByListener = new ConcurrentLinkedQueue<>();

    ClientOptionsTest() {
        super(Library.LETTUCE);
    }

    private RedisClient client(String url, ClientOptions options) {
        var client = RedisClient.create(Library.NETTY, url);
        client.setOptions(options);

        client.addListener(new CommandListener() {
            @Override
            public void commandStarted(CommandStartedEvent event) {
                commandsSeenByListener.add(event.getCommand().getType().toString());
            }
        });
        return client;
    }

    @Test
    void aSmallQueueCostsNoLease() throws Exception {
        RedisClient client = client(server.url() + NAMED, SMALL_QUEUE);

        assertRenewsOnOneConnection(locksOf(client), server);
        assertEquals(QUEUE_SIZE, client.getOptions().getRequestQueueSize());
    }

    @Test
    void aSmallQueueCostsNoLeaseUnderSentinel() throws Exception {
        Server sentinel = keep(new Server("sentinel monitor main 127.0.0.1 " + server.port + " 1"));
        String url = "redis-sentinel://127.0.0.1:" + sentinel.port + NAMED + "#main";

        assertRenewsOnOneConnection(locksOf(client(url, SMALL_QUEUE)), server);
    }

    @Test
    void aSmallQueueCostsNoLeaseInACluster() throws Exception {
        Server node = keep(Server.cluster());
        var client = RedisClusterClient.create(Library.NETTY, RedisURI.create(node.url() + NAMED));
        client.setOptions(ClusterClientOptions.builder(SMALL_QUEUE).build());

        assertRenewsOnOneConnection(locksOf(client), node);
    }

    private static void assertRenewsOnOneConnection(Locks limited, Server primary) throws Exception {
        var leases = new ArrayList<Lease>();
        leases.add(limited.acquire("first"));
        List<String> before = lockConnections(primary);

        for (int i = 0; i < LEASES; i++) {
            leases.add(limited.acquire("k" + i, limited.options().ttl(TTL)));
        }
        until(() -> renewals(primary) >= LEASES || !leases.stream().allMatch(Lease::isHeld));

        assertEquals(0, leases.stream().filter(lease -> !lease.isHeld()).count(), "lost leases");
        assertEquals(1, before.size());
        assertEquals(before, lockConnections(primary));
    }

    private static long renewals(Server primary) {
        String[] parts = primary.call("INFO commandstats").toString().split("(?i)lock.renew:calls=");
        return parts.length == 1 ? 0 : Long.parseLong(parts[1].split(",")[0]);
    }

    /** Returns the ids of the connections that serve leases. Those send PING while they are idle. */
    private static List<String> lockConnections(Server primary) {
        return primary.call("CLIENT LIST")
                .toString()
                .lines()
                .filter(line -> line.matches("(?i).* name=shop .* cmd=(lock\\.|ping).*"))
                .map(line -> line.split(" ")[0])
                .toList();
    }

    /** With a listener, Lettuce drops the reply to a command that has timed out. */
    @Test
    void aFixedTimeoutDropsNoSlowReply() throws Exception {
        var timeouts = TimeoutOptions.enabled(Duration.ofMillis(100));
        var options = ClientOptions.builder().timeoutOptions(timeouts).build();
        Lease lease = locksOf(client(server.url() + NAMED, options)).acquire("k");

        assertRenewsOnceAfterAPause(lease);
    }

    @Test
    void theTimeoutOfTheUriDropsNoSlowReplyAndListenersSeeTheCommands() throws Exception {
        var options =
                ClientOptions.builder().timeoutOptions(TimeoutOptions.enabled()).build();
        Lease lease = locksOf(client(server.url() + NAMED + "&timeout=500ms", options))
                .acquire("k");

        assertRenewsOnceAfterAPause(lease);
        assertTrue(commandsSeenByListener.contains("LOCK.RENEW"));
    }

    private void assertRenewsOnceAfterAPause(Lease lease) {
        server.call("CLIENT PAUSE 1000");
        lease.renew();

        assertEquals(1, renewals(server));
    }

    @Test
    void theStandInHasTheOtherOptionsButNoListeners() throws Exception {
        var options = SMALL_QUEUE.mutate().protocolVersion(ProtocolVersion.RESP2);
        locksOf(client(server.url(), options.build())).acquire("k");

        assertFalse(server.says("CLIENT LIST", "resp=3"));
        assertEquals(List.of(), List.copyOf(commandsSeenByListener));
    }

    @Test
    void closingAClientWithLimitsEndsItsWaitsAndConnections() throws Exception {
        var client = RedisClient.create(server.url() + NAMED);
        client.setOptions(SMALL_QUEUE);

        lock.lock();
        var waiter = locksOf(client).acquireAsync("k");
        server.awaitWaiters("k", 1);
        client.close();

        assertSays(ExecutionException.class, "closed", waiter::get);
        until(() -> !server.says("CLIENT LIST", "name=shop"));
    }
}
