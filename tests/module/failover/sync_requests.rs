//! The setting `replicas`: which requests for a sync a server accepts (rules 8 and 9). The tests send them by hand, so that
//! they can choose the position in the stream, and the moment.

use crate::support::group::{Group, open, point, settled, until_field, with_replicas};
use crate::support::syncs::{
    begin_endless_snapshot, connect_tool, delay_full_syncs, refused_syncs, start_tool,
};
use crate::support::{TIMEOUT, info_number, let_tick_pass, send_at_once, stream_position};
use redislock_testkit::{
    Client, Cluster, Server, cmd, eventually, follow, on_every_server, promote, wait_in_sync,
};

/// What a server does with a PSYNC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Refusal,
    PartialResync,
    FullSync,
}

/// The position of a replica that has no data.
const NO_POSITION: &str = "? -1";

/// Sends a PSYNC, and finds the answer in the server's statistics. The reply to a full sync can come much later.
fn answer_to(server: &Server, position: &str) -> Answer {
    let count = |answer| match answer {
        Answer::Refusal => refused_syncs(server).to_string(),
        Answer::PartialResync => server.info("sync_partial_ok"),
        Answer::FullSync => server.info("sync_full"),
    };
    let counts_before =
        [Answer::Refusal, Answer::PartialResync, Answer::FullSync].map(|answer| (answer, count(answer)));

    // The server accepts any case of a command's name, so the module must, too.
    let mut tool = connect_tool(server);
    send_at_once(&mut tool, &[format!("psync {position}")]);

    eventually(TIMEOUT, || {
        counts_before.iter().find(|(answer, before)| count(*answer) != *before).map(|(answer, _)| *answer)
    })
}

/// A connection that counts as a replica and not as a tool, because it announces a port. Nobody connects to that port.
fn connect_as_replica(server: &Server, port: u16) -> Client {
    let mut replica = server.connect();
    cmd!(replica, "REPLCONF", "listening-port", port).assert_ok();

    replica
}

/// Asks for a full sync that needs no file.
fn ask_for_diskless_sync(mut connection: Client) -> Client {
    connection.run("REPLCONF capa eof").assert_ok();
    connection.send(&["PSYNC", "?", "-1"]);

    connection
}

#[test]
fn a_replica_resumes_from_another_exactly_where_it_needs_no_full_sync() {
    on_every_server(|version| {
        let group = Group::start(version, 2);
        let [old, new, replica] = [&group.primary, &group.replicas[0], &group.replicas[1]];
        old.connect().run("CLIENT PAUSE 600000 WRITE").assert_ok();
        group.wait_in_sync();

        // After a failover, the replica knows two replication ids. The pause keeps its offset from moving.
        promote(new);
        point(replica, new);
        settled(&mut new.connect(), "LOCK.ACQUIRE k A 600000").int();
        new.connect().run("CLIENT PAUSE 600000 WRITE").assert_ok();
        wait_in_sync(new, replica);

        let mut client = replica.connect();
        let [id, previous_id] = ["master_replid", "master_replid2"].map(|field| replica.info(field));
        let unknown_id = "a".repeat(40);
        let first = info_number(&mut client, "repl_backlog_first_byte_offset");
        let previous_end = info_number(&mut client, "second_repl_offset");
        let end = info_number(&mut client, "master_repl_offset") + 1;

        for (id, offset, expected) in [
            (&id, first - 1, Answer::Refusal),
            (&id, first, Answer::PartialResync),
            (&id, end, Answer::PartialResync),
            (&id, end + 1, Answer::Refusal),
            (&previous_id, first - 1, Answer::Refusal),
            (&previous_id, previous_end, Answer::PartialResync),
            // This is a former primary with a later grant.
            (&previous_id, previous_end + 1, Answer::Refusal),
            (&unknown_id, previous_end, Answer::Refusal),
            (&unknown_id, end, Answer::Refusal),
        ] {
            let position = format!("{id} {offset}");
            assert_eq!(answer_to(replica, &position), expected, "{position} in {first}..={end}");
        }
    });
}

/// As a primary it had no command filter, and no replica whose departure could have registered one.
#[test]
fn a_server_that_was_a_primary_without_replicas_gives_no_full_sync_as_a_replica() {
    on_every_server(|version| {
        let [primary, replica] = [(); 2].map(|()| with_replicas(Server::builder(version), 1).start());
        let_tick_pass(&replica);

        follow(&replica, &primary);

        assert_eq!(answer_to(&replica, NO_POSITION), Answer::Refusal);
    });
}

/// The module lets SYNC pass, because backup tools send it.
#[test]
fn a_replica_disconnects_another_that_has_begun_a_full_sync_from_it() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let replica = &group.replicas[0];
        replica.connect().run("CONFIG SET replica-read-only no").assert_ok();

        let mut resumed = connect_as_replica(replica, 1);
        send_at_once(&mut resumed, &[format!("PSYNC {}", stream_position(replica))]);
        let mut tool = connect_tool(replica);
        begin_endless_snapshot(replica, || tool.send(&["SYNC"]));

        until_field(replica, "connected_slaves", "2");
        let_tick_pass(replica);
        assert_eq!(replica.info("connected_slaves"), "2");

        let mut overwritten = connect_as_replica(replica, 2);
        overwritten.send(&["SYNC"]);
        assert!(overwritten.is_closed_within(TIMEOUT));

        // This ends the snapshot.
        replica.connect().run("FLUSHALL").assert_ok();
    });
}

/// An idle primary has no command filter, so the fork for the first request must register it.
#[test]
fn two_requests_in_one_iteration_share_no_snapshot_on_disk() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let primary = &group.primary;
        let mut tools = [(); 2].map(|()| connect_tool(primary));
        let_tick_pass(primary);
        let earlier_refusals = refused_syncs(primary);

        begin_endless_snapshot(primary, || {
            primary.stop_signal();
            tools.iter_mut().for_each(|tool| tool.send(&["PSYNC", "?", "-1"]));
            primary.resume();
        });

        eventually(TIMEOUT, || refused_syncs(primary) > earlier_refusals);
        primary.connect().run("FLUSHALL").assert_ok();
    });
}

/// What the primary of one replica answers to a PSYNC during the snapshot that this action begins.
fn answer_during_snapshot<T>(primary: &Server, position: &str, begin: impl FnOnce() -> T) -> Answer {
    let receiver = begin_endless_snapshot(primary, begin);
    let answer = answer_to(primary, position);

    // A tool that still waited would begin the next snapshot.
    drop(receiver);
    until_field(primary, "connected_slaves", "1");
    primary.connect().run("FLUSHALL").assert_ok();

    answer
}

#[test]
fn only_a_snapshot_on_disk_for_a_sync_is_a_reason_to_refuse_whatever_came_before() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let primary = &group.primary;
        let mut admin = primary.connect();

        // The module recognizes a snapshot on disk by the count of saves, which is 1 after each reset.
        for is_after_reset in [true, true, false] {
            if is_after_reset {
                admin.run("CONFIG RESETSTAT").assert_ok();
            }

            assert_eq!(answer_during_snapshot(primary, NO_POSITION, || start_tool(primary)), Answer::Refusal);
        }

        assert_eq!(answer_during_snapshot(primary, NO_POSITION, || admin.run("BGSAVE")), Answer::FullSync);

        // Redis 6.2 does not tell where a snapshot goes.
        let expected = if version.is_redis_6() { Answer::Refusal } else { Answer::FullSync };
        let begin_diskless_sync = || ask_for_diskless_sync(primary.connect());
        assert_eq!(answer_during_snapshot(primary, NO_POSITION, begin_diskless_sync), expected);
    });
}

#[test]
fn a_replica_resumes_during_a_snapshot_on_disk() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let primary = &group.primary;

        let answer = answer_during_snapshot(primary, &stream_position(primary), || start_tool(primary));

        assert_eq!(answer, Answer::PartialResync);
    });
}

#[test]
fn each_full_sync_gets_a_new_probe_even_if_the_count_of_syncs_was_reset() {
    on_every_server(|version| {
        let group = Group::start(version, 2);
        let primary = &group.primary;
        let mut admin = primary.connect();
        delay_full_syncs(primary);

        let _first_request = ask_for_diskless_sync(connect_as_replica(primary, 1));
        until_field(&group.replicas[0], "lock_failover_ready", "0");
        let_tick_pass(primary);

        // Only a probe can move the offset of this idle primary.
        let offset = info_number(&mut admin, "master_repl_offset");
        admin.run("CONFIG RESETSTAT").assert_ok();
        let _second_request = ask_for_diskless_sync(connect_as_replica(primary, 1));

        eventually(TIMEOUT, || info_number(&mut admin, "master_repl_offset") > offset);
    });
}

#[test]
fn a_node_that_is_promoted_in_a_pause_refuses_every_psync_until_it_has_written_its_probe() {
    on_every_server(|version| {
        let settings = |builder| with_replicas(builder, 2);
        let cluster = Cluster::start_with(version, 1, settings);
        let new = &cluster.add_replica(0, settings);
        open(cluster.node(0), &[new]);
        cluster.node(0).kill9();

        let mut admin = new.connect();
        admin.run("CLIENT PAUSE 600000 WRITE").assert_ok();
        admin.run("CLUSTER FAILOVER TAKEOVER").assert_ok();

        let position = stream_position(new);
        assert_eq!(answer_to(new, &position), Answer::Refusal);
        assert_eq!(answer_to(new, NO_POSITION), Answer::Refusal);

        admin.run("CLIENT UNPAUSE").assert_ok();
        eventually(TIMEOUT, || answer_to(new, &position) == Answer::PartialResync);
    });
}

/// The old primary's request needs a full sync. A replica gives none, but this request promotes it first.
#[test]
fn a_forced_failover_reaches_a_lagging_replica() {
    on_every_server(|version| {
        let group = Group::start(version, 2);
        let lagging = &group.replicas[0];
        let mut admin = group.primary.connect();

        group.links[0].freeze(true);
        settled(&mut admin, "LOCK.ACQUIRE k A 600000").int();
        cmd!(admin, "FAILOVER", "TO", "127.0.0.1", lagging.port(), "FORCE", "TIMEOUT", 1).assert_ok();

        until_field(lagging, "role", "master");
    });
}
