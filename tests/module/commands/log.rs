//! LOCK.LOG: recent incidents, such as expired leases and deadlocks, and their counters in INFO.

use super::{client_list_entry, connect_with_name};
use crate::support::{TIMEOUT, send_at_once};
use redislock_testkit::{Client, Clock, Reply, Server, cmd, eventually, on_every_server, until_waiting};

/// The entries of LOCK.LOG for this event, newest first.
fn log_entries(client: &mut Client, event: &str) -> Vec<Reply> {
    let log = client.run("LOCK.LOG COUNT 1000");

    log.array().iter().filter(|entry| entry.field("event").text() == event).cloned().collect()
}

/// One text field of each entry.
fn column<'a>(entries: &'a [Reply], field: &str) -> Vec<&'a str> {
    entries.iter().map(|entry| entry.field(field).text()).collect()
}

/// The fencing token of each entry.
fn tokens(entries: &[Reply]) -> Vec<i64> {
    entries.iter().map(|entry| entry.field("fence").int()).collect()
}

/// To an application, this looks as if the lock had been granted twice. The log explains it.
#[test]
fn the_log_shows_an_expired_lease_and_its_late_holder() {
    on_every_server(|version| {
        let server = Server::builder(version).module_args(["log-wait", "60000"]).start();
        let mut old_holder = server.connect();
        let mut new_holder = server.connect();
        let old_token = old_holder.run("LOCK.ACQUIRE k A 30").int();
        assert!(new_holder.run("LOCK.ACQUIRE k B 3000000 WAIT 10000").int() > old_token);

        old_holder.run("LOCK.RENEW k A 30").assert_nil();
        old_holder.run("LOCK.RELEASE k A").assert_nil();
        old_holder.run("LOCK.RELEASE k C").assert_nil();

        let log = new_holder.run("LOCK.LOG");
        assert_eq!(column(log.array(), "event"), ["late", "late", "lapsed"]);
        assert_eq!(column(log.array(), "owner"), ["A"; 3]);
        assert_eq!(tokens(log.array()), [old_token; 3]);
        assert_eq!(server.info("lock_late_renewals"), "1");
        assert_eq!(server.info("lock_late_releases"), "1");

        // A renewal also counts as late if it is the first command to find its lease expired.
        for n in 0..20 {
            let key = format!("k{n}");
            assert!(cmd!(old_holder, "LOCK.ACQUIRE", &key, "A", 1).int() > 0);
            eventually(TIMEOUT, || cmd!(old_holder, "LOCK.RENEW", &key, "A", 1).is_nil());
        }
        assert_eq!(server.info("lock_late_renewals"), "21");
    });
}

#[test]
fn every_expiry_is_counted_and_published_even_if_the_log_is_full() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = connect_with_name(&server, "batch");
        let mut subscriber = server.connect();
        client.run("CONFIG SET notify-keyspace-events KEdx").assert_ok();
        assert_eq!(subscriber.run("PSUBSCRIBE __keyevent@0__:lock.lapsed").array()[0].text(), "psubscribe");

        for n in 0..250 {
            assert!(cmd!(client, "LOCK.ACQUIRE", format!("k{n}"), "A", 20).int() > 0);
        }

        // No command accesses the keys, so active expiry removes them.
        eventually(TIMEOUT, || server.info("lock_lapses") == "250" && server.info("lock_held") == "0");
        for _ in 0..250 {
            assert_eq!(subscriber.read().array()[2].text(), "__keyevent@0__:lock.lapsed");
        }

        let expiries = log_entries(&mut client, "lapsed");
        assert_eq!(expiries.len(), 128, "the default of log-max-len");
        assert_eq!(expiries[0].field("held").int(), 20);
        assert!(server.info("lock_holds").contains("count=250"));

        let connection = expiries[0].field("client");
        assert_eq!(connection.field("id").int(), client.client_id());
        assert!(connection.get("name").is_none_or(|name| name.text() == "batch"));

        // A renewal counts as late even if the log has dropped the entry of its expiry.
        for n in 0..250 {
            cmd!(client, "LOCK.RENEW", format!("k{n}"), "A", 20).assert_nil();
        }
        assert_eq!(server.info("lock_late_renewals"), "250");
    });
}

/// The module caches a connection's address, but must notice a new name, and that the connection has closed.
#[test]
fn each_expiry_shows_its_connection_as_it_was_then() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut operator = server.connect();
        let mut holders = [server.connect(), server.connect()];

        for (index, name) in [(0, "first"), (1, "other"), (0, "renamed")] {
            let holder = &mut holders[index];
            cmd!(holder, "CLIENT", "SETNAME", name).assert_ok();

            assert!(cmd!(holder, "LOCK.ACQUIRE", name, "A", 1).int() > 0);
            eventually(TIMEOUT, || column(&log_entries(&mut operator, "lapsed"), "key").contains(&name));

            let expiries = log_entries(&mut operator, "lapsed");
            let connection = expiries[0].field("client");
            assert_eq!(connection.field("addr").text(), holder.stream().local_addr().unwrap().to_string());
            assert!(connection.get("name").is_none_or(|logged| logged.text() == name), "{connection:?}");
        }

        drop(holders);
        eventually(TIMEOUT, || operator.run("CLIENT LIST").text().lines().count() == 1);
        operator.run("LOCK.RENEW first A 3000000").assert_nil();

        log_entries(&mut operator, "late")[0].field("client").assert_nil();
    });
}

#[test]
fn a_deadlock_names_both_sides() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client_a = connect_with_name(&server, "web-1");
        let mut client_b = connect_with_name(&server, "web-2");
        assert!(client_a.run("LOCK.ACQUIRE fork A 3000000").int() > 0);
        assert!(client_b.run("LOCK.ACQUIRE knife B 3000000").int() > 0);
        send_at_once(&mut client_b, &["LOCK.ACQUIRE fork B 3000000 WAIT 0"]);
        until_waiting(&server, "fork", 1);

        assert_eq!(client_a.run("LOCK.ACQUIRE knife A 3000000 WAIT 0").error_code(), "DEADLOCK");

        let deadlocks = log_entries(&mut client_a, "deadlock");
        let cycle = deadlocks[0].field("circle").array();
        assert_eq!(column(cycle, "owner"), ["A", "B"]);
        assert_eq!(column(cycle, "wants"), ["knife", "fork"]);
        assert_eq!(cycle[0].field("holds").texts()[0], "fork");
        assert_eq!(cycle[1].field("holds").texts()[0], "knife");

        let id_of_a = cycle[0].field("client").field("id").int();
        let id_of_b = cycle[1].field("client").field("id").int();
        assert_eq!(id_of_a, client_a.client_id());
        assert!(client_list_entry(&mut client_a, id_of_b).contains(" name=web-2 "));
        assert!(server.log().contains("redislock: deadlock"));

        assert_eq!(client_a.run("LOCK.RELEASE fork A").int(), 0);
        assert!(client_b.read().int() > 0);
    });
}

#[test]
fn the_log_shows_a_closed_session_and_its_late_renewal() {
    on_every_server(|version| {
        let server = Server::builder(version).module_args(["log-wait", "60000"]).start();
        let mut session = server.connect();
        let mut client = server.connect();
        let token = session.run("LOCK.ACQUIRE k A 3000000 SESSION").int();

        drop(session);
        assert!(client.run("LOCK.ACQUIRE k B 3000000 WAIT 10000").int() > token);
        client.run("LOCK.RENEW k A 3000000").assert_nil();

        let log = client.run("LOCK.LOG");
        assert_eq!(column(log.array(), "event"), ["late", "closed"]);
        assert_eq!(tokens(log.array()), [token; 2]);
        assert_eq!(server.info("lock_late_renewals"), "1");
    });
}

#[test]
fn broken_and_deleted_locks_are_logged_but_not_moved_or_released_ones() {
    on_every_server(|version| {
        let server = Server::builder(version).default_user_on().start();
        let target = Server::builder(version).default_user_on().start();
        let mut holder = server.connect();
        let mut admin = connect_with_name(&server, "admin");
        for key in ["broken", "deleted", "unlinked", "past", "moved", "renamed", "migrated", "released"] {
            assert!(cmd!(holder, "LOCK.ACQUIRE", key, "A", 3_000_000).int() > 0);
        }

        assert_eq!(admin.run("LOCK.BREAK broken A").int(), 1);
        assert_eq!(admin.run("DEL deleted").int(), 1);
        assert_eq!(admin.run("UNLINK unlinked").int(), 1);
        assert_eq!(admin.run("PEXPIRE past -1").int(), 1);

        assert_eq!(admin.run("MOVE moved 1").int(), 1);
        admin.run("RENAME renamed renamed:2").assert_ok();
        cmd!(admin, "MIGRATE", "127.0.0.1", target.port(), "migrated", 0, 5000).assert_ok();
        assert_eq!(holder.run("LOCK.RELEASE released A").int(), 0);

        let mut entries = log_entries(&mut admin, "broken");
        entries.sort_by_key(|entry| entry.field("key").text().to_owned());
        assert_eq!(column(&entries, "key"), ["broken", "deleted", "past", "unlinked"]);
        assert_eq!(column(&entries, "how"), ["break", "del", "del", "del"]);

        let broken_by = entries[0].field("by");
        assert_eq!(broken_by.field("id").int(), admin.client_id());
        assert_eq!(broken_by.field("user").text(), "default");

        let log_line = "the lease of 'A' on 'broken' was ended by LOCK.BREAK (user default at 127.0.0.1:";
        assert!(server.log().contains(log_line));

        // A client id is valid only on its own server.
        let migrated = target.connect().run("LOCK.INFO migrated");
        assert_eq!(migrated.field("holders").array()[0].field("client").int(), 0);
    });
}

#[test]
fn an_overwritten_lock_is_logged() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        assert!(client.run("LOCK.ACQUIRE k A 3000000").int() > 0);
        assert!(client.run("LOCK.ACQUIRE other A 3000000").int() > 0);

        client.run("SET k 1").assert_ok();
        client.run("RENAME k other").assert_ok();

        // Redis 6.2 does not tell the module the database of the key that SET overwrites, so that has no entry.
        let expected_count = if version.is_redis_6() { 1 } else { 2 };
        let entries = log_entries(&mut client, "broken");
        assert_eq!(column(&entries, "how"), vec!["overwritten"; expected_count]);
    });
}

#[test]
fn the_log_merges_repeated_incidents_and_keeps_the_newest_until_reset() {
    on_every_server(|version| {
        let clock = Clock::new();
        let settings = ["log-wait", "50", "log-max-len", "3"];
        let server = Server::builder(version).clock(&clock).module_args(settings).start();
        let mut client = server.connect();
        let mut waiter = server.connect();
        assert!(client.run("LOCK.ACQUIRE k A 3000000").int() > 0);

        // Only the second wait reaches log-wait.
        waiter.run("LOCK.ACQUIRE k B 3000000 WAIT 20").assert_nil();
        waiter.run("LOCK.ACQUIRE k B 3000000 WAIT 60").assert_nil();

        let waits = log_entries(&mut client, "waited");
        assert_eq!(waits.len(), 1);
        assert_eq!(waits[0].field("waited").int(), 60);
        assert_eq!(waits[0].field("granted").int(), 0);

        // Repeats must be merged even if another incident lies between them.
        eventually(TIMEOUT, || {
            clock.step(3_000_000);
            client.run("EXISTS k");
            server.info("lock_restored") != "0"
        });
        assert_eq!(log_entries(&mut client, "restored")[0].field("how").text(), "expired");

        for _ in 0..5 {
            waiter.run("LOCK.ACQUIRE k B 3000000 WAIT 60").assert_nil();
        }

        let waits = log_entries(&mut client, "waited");
        assert_eq!(waits.len(), 1);
        assert_eq!(waits[0].field("count").int(), 6);

        // Four more incidents exceed log-max-len.
        for key in ["a", "b", "c", "d"] {
            assert!(cmd!(client, "LOCK.ACQUIRE", key, "A", 3_000_000).int() > 0);
            assert_eq!(cmd!(client, "DEL", key).int(), 1);
        }
        assert_eq!(column(client.run("LOCK.LOG").array(), "key"), ["d", "c", "b"]);

        assert!(client.run("LOCK.LOG RESET COUNT 1").is_error());
        client.run("LOCK.LOG RESET").assert_ok();
        assert!(client.run("LOCK.LOG").array().is_empty());
    });
}
