//! `quarantine yes` without the setting `replicas`: a failover that loses nothing costs no quarantine.

use crate::group::{MAX_TTL, fail_over_in_cluster, until_field};
use crate::support::{SOON, say};
use redislock_testkit::{Builder, Cluster, Proxy, Server, cmd, eventually, on_every_server, wait_in_sync};

fn with_quarantine(builder: Builder) -> Builder {
    // During FAILOVER a period of 1 means ten pings a second, and the replica may never be seen to have them all.
    let builder = builder.config("repl-ping-replica-period", 600).config("repl-timeout", 1200);

    builder.module_args(["quarantine", "yes", "max-ttl", MAX_TTL])
}

/// Ends the quarantine of a primary, and waits until its replica knows.
fn end_quarantine(primary: &Server, replica: &Server) {
    wait_in_sync(primary, replica);
    assert_eq!(cmd!(primary.connect(), "LOCK.QUARANTINE", "END").int(), 1);

    say(&mut primary.connect(), "LOCK.ACQUIRE k A 600000").int();
    wait_in_sync(primary, replica);
}

fn fail_over(primary: &Server, replica: &Server) {
    cmd!(primary.connect(), "FAILOVER").ok();
    until_field(replica, "role", "master");
    wait_in_sync(replica, primary);
}

#[test]
fn a_failover_continues_a_quarantine_and_begins_none() {
    on_every_server(|version| {
        let one = with_quarantine(Server::builder(version)).start();
        let other = with_quarantine(Server::builder(version)).replica_of(&one).start();
        wait_in_sync(&one, &other);

        fail_over(&one, &other);
        assert_eq!(say(&mut other.connect(), "LOCK.ACQUIRE k A 600000").error_code(), "QUARANTINE");
        assert_eq!(other.info("lock_quarantine_cause"), "inherited");

        end_quarantine(&other, &one);
        fail_over(&other, &one);
        say(&mut one.connect(), "LOCK.ACQUIRE k B 600000").nil();
        say(&mut one.connect(), "LOCK.ACQUIRE other B 600000").int();
    });
}

#[test]
fn a_forced_failover_to_a_lagging_replica_begins_a_quarantine() {
    on_every_server(|version| {
        let primary = with_quarantine(Server::builder(version)).start();
        let link = Proxy::new(primary.addr());
        let replica = with_quarantine(Server::builder(version)).replica_of_port(link.port()).start();
        end_quarantine(&primary, &replica);

        link.freeze(true);
        say(&mut primary.connect(), "LOCK.ACQUIRE lost A 600000").int();
        cmd!(primary.connect(), "FAILOVER", "TO", "127.0.0.1", replica.port(), "FORCE", "TIMEOUT", 1).ok();

        until_field(&replica, "role", "master");
        assert_eq!(say(&mut replica.connect(), "LOCK.ACQUIRE lost B 600000").error_code(), "QUARANTINE");
    });
}

#[test]
fn a_cluster_failover_begins_a_quarantine_only_if_it_is_forced() {
    on_every_server(|version| {
        let cluster = Cluster::start_with(version, 1, with_quarantine);
        let (one, other) = (cluster.node(0), &cluster.add_replica(0, with_quarantine));
        end_quarantine(one, other);

        let acquire = |server: &Server| {
            until_field(server, "role", "master");
            let is_up =
                |reply: &redislock_testkit::Reply| !reply.is_error() || reply.error_code() != "CLUSTERDOWN";
            eventually(SOON, || Some(say(&mut server.connect(), "LOCK.ACQUIRE other B 600000")).filter(is_up))
        };

        fail_over_in_cluster(other);
        acquire(other).int();

        wait_in_sync(other, one);
        cmd!(one.connect(), "CLUSTER", "FAILOVER", "TAKEOVER").ok();
        assert_eq!(acquire(one).error_code(), "QUARANTINE");
    });
}
