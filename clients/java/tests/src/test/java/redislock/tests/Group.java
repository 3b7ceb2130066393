package redislock.tests;

import static redislock.tests.Support.until;

import java.util.ArrayList;
import java.util.List;
import redis.clients.jedis.exceptions.JedisDataException;

/** A primary and two replicas with the setting replicas. */
final class Group implements AutoCloseable {
    final Server primary;
    final List<Server> replicas = new ArrayList<>();

    Group(int quarantineTime) throws Exception {
        String settings =
                Server.MODULE + " replicas 2 quarantine-time " + quarantineTime + "\nrepl-diskless-sync-delay 0";
        primary = new Server(settings);
        for (int i = 0; i < 2; i++) {
            replicas.add(new Server(settings, "replicaof 127.0.0.1 " + primary.port));
        }
        awaitGrants(primary, 2);
    }

    /** Waits for the replicas, and ends the quarantine. */
    static void awaitGrants(Server primary, int replicas) throws Exception {
        until(() -> primary.call("INFO replication").toString().split("state=online").length == replicas + 1);
        until(() -> {
            try {
                primary.call("LOCK.QUARANTINE END");
                return primary.call("LOCK.REENTER first test 1000") != null;
            } catch (JedisDataException notYet) {
                return false;
            }
        });
    }

    /** Replicas that all need a full sync can't prove that the primary has every grant. */
    void beginQuarantine() throws Exception {
        replicas.forEach(Server::kill);
        for (Server replica : replicas) {
            replica.restart();
        }
        until(() -> !primary.says("INFO everything", "lock_quarantine:0")
                && primary.says("INFO everything", "lock_majority:1"));
    }

    @Override
    public void close() {
        replicas.forEach(Server::close);
        primary.close();
    }
}
