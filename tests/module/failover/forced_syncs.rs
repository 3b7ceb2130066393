//! The setting `replicas`: a replica that may have lost grants forces a full sync (rules 7 and 9). It stops if it can't, and
//! only then.

use crate::support::TIMEOUT;
use crate::support::group::{Group, fail_over_in_cluster, open, point, settled, until_field, with_replicas};
use redislock_testkit::{
    Builder, Cluster, Proxy, Server, cmd, eventually, holders, on_every_server, promote, wait_in_sync,
};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;

fn hide(builder: Builder, command: &str) -> Builder {
    builder.config("rename-command", format!("{command} \"\""))
}

fn save_and_kill(server: &Server) {
    // SAVE is refused while a child process is still at work.
    eventually(TIMEOUT, || !server.connect().run("SAVE").is_error());
    server.kill9();
}

fn until_full_sync_is_forced(replica: &Server) {
    eventually(TIMEOUT, || replica.log().contains("this replica asks for a full sync"));
}

/// The dump of a primary's first full sync has the offset 0, as a server without any data has.
#[test]
fn a_replica_that_starts_from_the_dump_of_the_very_first_sync_gets_a_full_sync() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let replica = &group.replicas[0];

        replica.kill9();
        replica.restart();

        until_field(replica, "lock_failover_ready", "1");
        assert_eq!(group.primary.info("sync_full"), "2");
    });
}

#[test]
fn without_replicaof_a_replica_forces_its_full_sync_with_slaveof() {
    on_every_server(|version| {
        let mut group = Group::start(version, 1);
        let replica = &mut group.replicas[0];
        save_and_kill(replica);

        replica.reconfigure(|builder| hide(builder, "REPLICAOF"));
        replica.restart();

        until_field(replica, "lock_failover_ready", "1");
        assert_eq!(group.primary.info("sync_full"), "2");
    });
}

#[test]
fn without_replicaof_and_slaveof_a_replica_starts_if_it_has_no_files() {
    on_every_server(|version| {
        let settings = with_replicas(Server::builder(version), 1);
        let settings = ["REPLICAOF", "SLAVEOF"].into_iter().fold(settings, hide);

        let group = Group::start_with(&settings, 1);

        settled(&mut group.primary.connect(), "LOCK.ACQUIRE k A 600000").int();
    });
}

#[test]
fn a_replica_in_a_cluster_that_cannot_force_a_full_sync_stops() {
    on_every_server(|version| {
        let settings = |builder| hide(with_replicas(builder, 1), "DEBUG");
        let cluster = Cluster::start_with(version, 1, settings);
        let replica = cluster.add_replica(0, settings);

        save_and_kill(&replica);
        _ = replica.try_restart();

        assert!(replica.wait_for_exit(TIMEOUT).is_some());
        assert!(replica.log().contains("the server does not run DEBUG for the module"));
    });
}

/// The module can't force a full sync there, and must not stop the server for that.
#[test]
fn an_unproven_replica_in_a_cluster_follows_another_primary() {
    on_every_server(|version| {
        // One of three replicas gives no majority, so no complete beacon proves it.
        let settings = |builder| with_replicas(builder, 3);
        let cluster = Cluster::start_with(version, 2, settings);
        let replica = cluster.add_replica(0, settings);

        let id = cluster.node(1).connect().run("CLUSTER MYID");
        cmd!(replica.connect(), "CLUSTER", "REPLICATE", id.text()).assert_ok();

        wait_in_sync(cluster.node(1), &replica);
    });
}

/// Plays a primary that resumes from any position, and then sends a beacon.
fn start_careless_primary() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");

    thread::spawn(move || {
        for link in listener.incoming().flatten() {
            // The replica closes the connections that it has opened before it forces the sync.
            thread::spawn(move || resume_any_replica(&link));
        }
    });

    address
}

fn resume_any_replica(mut link: &TcpStream) -> io::Result<()> {
    let beacon = "beacon replicas=1 max-ttl=600000 complete=1 quarantine=0";
    let select = "*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n";
    let record = format!("*3\r\n$10\r\nLOCK.APPLY\r\n$0\r\n\r\n${}\r\n{beacon}\r\n", beacon.len());

    for word in BufReader::new(link).lines() {
        match word?.as_str() {
            "PING" => link.write_all(b"+PONG\r\n")?,
            "REPLCONF" => link.write_all(b"+OK\r\n")?,
            "PSYNC" => link.write_all(format!("+CONTINUE\r\n{select}{record}").as_bytes())?,
            _ => {}
        }
    }

    Ok(())
}

#[test]
fn a_replica_stops_if_it_resumes_in_place_of_the_forced_full_sync() {
    on_every_server(|version| {
        let link = Proxy::new(start_careless_primary());
        link.freeze(true);

        let settings = with_replicas(Server::builder(version.with_defaults()), 1);
        let replica = settings.replica_of_port(link.port()).start();
        save_and_kill(&replica);
        replica.restart();
        until_full_sync_is_forced(&replica);

        // Only the load of a full sync counts.
        replica.connect().run("DEBUG RELOAD").assert_ok();
        link.freeze(false);

        assert!(replica.wait_for_exit(TIMEOUT).is_some());
        assert!(replica.log().contains("the server has resumed the replication anyway"));
    });
}

#[test]
fn a_promotion_cancels_the_full_sync_that_a_replica_has_forced() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let [first, second] = [&group.primary, &group.replicas[0]];

        group.links[0].refuse(true);
        save_and_kill(second);
        second.restart();
        until_full_sync_is_forced(second);

        promote(second);
        point(first, second);
        open(second, &[first]);

        // The server becomes a replica again, and may resume this time.
        second.connect().run("FAILOVER TIMEOUT 60000").assert_ok();
        until_field(first, "role", "master");
        settled(&mut first.connect(), "LOCK.ACQUIRE k A 600000").int();

        wait_in_sync(first, second);
        assert_eq!(holders(&mut second.connect(), "k"), ["A"]);
    });
}

/// Only a replica needs a full sync after its start. In a cluster, the module learns the role from the list of nodes.
#[test]
fn a_primary_that_starts_from_a_file_in_a_cluster_may_resume_after_a_failover() {
    on_every_server(|version| {
        let settings = |builder| with_replicas(builder, 1);
        let cluster = Cluster::start_with(version, 1, settings);
        let old = cluster.node(0);
        save_and_kill(old);
        old.restart();

        let new = &cluster.add_replica(0, settings);
        open(old, &[new]);
        fail_over_in_cluster(new);

        // Redis 6.2.6 leaves the old primary paused for ten seconds, even for its new primary's stream.
        old.connect().run("CLIENT UNPAUSE").assert_ok();

        until_field(new, "lock_alone", "0");
        wait_in_sync(new, old);
        assert!(!old.log().contains("this replica asks for a full sync"));
    });
}
