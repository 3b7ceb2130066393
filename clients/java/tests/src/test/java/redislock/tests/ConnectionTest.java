package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.until;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.TimeoutOptions;
import io.lettuce.core.protocol.ProtocolVersion;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redislock.Lease;
import redislock.LockException;
import redislock.Locks;

@ParameterizedClass
@EnumSource(Library.class)
class ConnectionTest extends Fixture {
    private static final String RIGHTS =
            " on >secret ~* +@connection +lock.reenter +lock.renew +lock.release +lock.next";

    ConnectionTest(Library library) {
        super(library);
    }

    @Test
    void aServerWithoutTheModuleIsNamed() {
        var plain = connect(keep(new Server()).url());
        assertSays(LockException.class, "lacks the redislock module", plain.getLock("k")::lock);
    }

    @Test
    void aClientWithoutAnAddressIsRefusedAtOnce() {
        var client = keep(RedisClient.create(Library.NETTY));
        assertSays(IllegalArgumentException.class, "has no address", () -> Locks.of(client));
    }

    @Test
    void usesTheUserAndDatabaseOfTheClient() throws Exception {
        server.call("ACL SETUSER anna +select" + RIGHTS);
        var anna = connect("redis://anna:secret@127.0.0.1:" + server.port + "/3");
        Lease first = anna.acquire("k");
        var second = anna.acquireAsync("k", anna.options().session(true));
        until(() -> server.says("LOCK.BUSY", "db, 3"));
        first.close();
        second.get().close();
        server.call("ACL DELUSER anna");
        assertSays(LockException.class, "WRONGPASS", anna.getLock("k")::lock);
    }

    @Test
    @SuppressWarnings("deprecation") // many programs have a JedisPool
    void waitersIgnoreTheTimeoutAndThePoolOfTheClient() throws Exception {
        Locks limited;
        if (library == Library.LETTUCE) {
            var client = RedisClient.create(Library.NETTY, server.url());
            var options = ClientOptions.builder().timeoutOptions(TimeoutOptions.enabled(Duration.ofMillis(50)));
            client.setOptions(options.protocolVersion(ProtocolVersion.RESP2).build());
            limited = locksOf(client);
        } else {
            var pool = new redis.clients.jedis.JedisPool("127.0.0.1", server.port);
            pool.setMaxTotal(0);
            limited = locksOf(pool);
        }
        Lease first = limited.acquire("k");
        var waiters = Stream.generate(() -> limited.acquireAsync("k").thenAccept(Lease::close)).limit(12).toList();
        server.awaitWaiters("k", 12);
        server.call("CONFIG RESETSTAT");
        Thread.sleep(library == Library.LETTUCE ? 400 : 2200);
        assertFalse(server.says("INFO commandstats", "lock.reenter"));
        first.close();
        waiters.forEach(CompletableFuture::join);
    }

    @Test
    void theConnectionOfASessionIsNotIdleBetweenRenewals() throws Exception {
        try (Lease lease = locks.acquire("k", locks.options().session(true))) {
            String id = server.call("LOCK.INFO k").toString().replaceAll(".*client, (\\d+).*", "$1");
            until(() -> server.says("CLIENT LIST ID " + id, "cmd=ping"));
            lease.check();
        }
    }

    @Test
    void closingEndsWaitsAndConnections() throws Exception {
        lock.lock();
        var waiter = locks.acquireAsync("k");
        server.awaitWaiters("k", 1);
        locks.close();
        assertSays(ExecutionException.class, "is closed", waiter::get);
        until(() -> !server.says("CLIENT LIST", "cmd=lock."));
    }

    @Test
    void aClientThatIsClosedEndsTheRequest() throws Exception {
        var client = library == Library.LETTUCE ? RedisClient.create(server.url()) : library.client(server.url());
        client.close();
        assertThrows(LockException.class, keep(Locks.of(client)).getLock("k")::lock);
    }

    @Test
    void followsASlotThatMoves() throws Exception {
        var from = keep(new Server(Server.MODULE, "cluster-enabled yes"));
        var to = keep(new Server(Server.MODULE, "cluster-enabled yes"));
        from.call("CLUSTER ADDSLOTS " + String.join(" ", IntStream.range(1, 16384).mapToObj(i -> "" + i).toList()));
        to.call("CLUSTER ADDSLOTS 0");
        from.call("CLUSTER SET-CONFIG-EPOCH 1");
        to.call("CLUSTER SET-CONFIG-EPOCH 2");
        from.call("CLUSTER MEET 127.0.0.1 " + to.port);
        for (var node : List.of(from, to)) {
            node.call("ACL SETUSER anna +cluster +asking +info" + RIGHTS);
            node.call("ACL SETUSER default -lock.reenter");
            until(() -> node.says("CLUSTER INFO", "cluster_state:ok"));
        }
        var cluster = locksOf(library.clusterClient("anna", "secret", to.port));
        Lease first = cluster.acquire("k");
        var second = cluster.acquireAsync("k");
        from.awaitWaiters("k", 1);

        String setSlot = "CLUSTER SETSLOT " + from.call("CLUSTER KEYSLOT k");
        to.call(setSlot + " IMPORTING " + from.call("CLUSTER MYID"));
        from.call(setSlot + " MIGRATING " + to.call("CLUSTER MYID"));
        from.call("MIGRATE 127.0.0.1 " + to.port + " k 0 60000");
        first.renew();
        for (var node : List.of(to, from)) node.call(setSlot + " NODE " + to.call("CLUSTER MYID"));
        to.awaitWaiters("k", 1);
        first.close();
        assertTrue(second.get().fence() > first.fence());
        from.kill();
        second.get().close();
    }

    @Test
    void asksSentinelForTheNewPrimary() throws Exception {
        server.call("CONFIG SET repl-diskless-sync-delay 0");
        var replica = keep(new Server(Server.MODULE, "replicaof 127.0.0.1 " + server.port));
        until(() -> replica.says("INFO replication", "link_status:up"));
        var sentinel = keep(new Server("sentinel monitor main 127.0.0.1 " + server.port + " 1"));
        var watched = locksOf(library.sentinelClient("main", sentinel.port));
        Lease first = watched.acquire("k");
        var second = watched.acquireAsync("k");
        until(() -> replica.has("k") && sentinel.says("SENTINEL REPLICAS main", "link-status, ok"));
        server.kill();
        sentinel.call("SENTINEL SET main down-after-milliseconds 1000 failover-timeout 5000");
        until(() -> sentinel.log().contains("+switch-master")); // before that, Sentinel ends the replica's clients
        replica.call("LOCK.QUARANTINE END");
        replica.awaitWaiters("k", 1);
        first.close();
        second.get().close();
    }
}
