//! How other clients learn that a lock has changed: CLIENT TRACKING and keyspace notifications.

use crate::support::TIMEOUT;
use redislock_testkit::{Client, LockInfo, Reply, Server, eventually, on_every_server};

/// Reads the lock, so that the server tracks its key, and discards earlier push messages.
fn track(reader: &mut Client, key: &str) {
    LockInfo::of(reader, key);
    reader.take_pushes();
}

/// The push messages that arrive before the reply to a PING.
fn new_pushes(reader: &mut Client) -> Vec<Reply> {
    assert_eq!(reader.run("PING").text(), "PONG");

    reader.take_pushes()
}

/// The events since the last call, each as `event(key)`. A write to another key marks the end of the list.
fn new_events(client: &mut Client, subscriber: &mut Client) -> Vec<String> {
    client.run("SET marker 1").assert_ok();
    let mut events = Vec::new();

    loop {
        let message = subscriber.read();
        let event = message.array()[2].text().trim_start_matches("__keyevent@0__:");
        let key = message.array()[3].text();

        if key == "marker" {
            return events;
        }

        // Only newer servers publish these two.
        if !matches!(event, "new" | "type_changed") {
            events.push(format!("{event}({key})"));
        }
    }
}

#[test]
fn client_tracking_invalidates_a_lock_only_when_it_changes() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        let mut reader = server.connect();
        reader.hello(3);
        reader.run("CLIENT TRACKING ON").assert_ok();

        for command in [
            "LOCK.ACQUIRE k A 50000",
            "LOCK.RENEW k A 50000",
            "LOCK.REENTER k A 50000",
            "LOCK.RELEASE k A",
            "LOCK.RELEASE k A",
            "LOCK.MACQUIRE 1 k A 50000",
            "LOCK.BREAK k",
        ] {
            track(&mut reader, "k");

            assert!(!client.run(command).is_error(), "{command}");

            eventually(TIMEOUT, || {
                new_pushes(&mut reader).iter().any(|push| format!("{push:?}").contains("invalidate"))
            });
        }

        track(&mut reader, "k");
        client.run("LOCK.RENEW k B 1000").assert_nil();
        assert!(new_pushes(&mut reader).is_empty());
    });
}

#[test]
fn each_change_of_a_lock_publishes_a_keyspace_event() {
    on_every_server(|version| {
        let server = Server::builder(version).config("notify-keyspace-events", "KEA").start();
        let mut client = server.connect();
        let mut subscriber = server.connect();
        assert_eq!(subscriber.run("PSUBSCRIBE __keyevent@0__:*").array()[0].text(), "psubscribe");

        for (command, expected_events) in [
            ("LOCK.ACQUIRE k A 50000", "lock.granted(k)"),
            ("LOCK.ACQUIRE k B 50000", ""),
            ("LOCK.RENEW k A 50000", "lock.renewed(k)"),
            ("LOCK.REENTER k A 50000", "lock.reentered(k)"),
            ("LOCK.RELEASE k A", "lock.released(k)"),
            ("LOCK.DOWNGRADE k A", "lock.downgraded(k)"),
            ("LOCK.ACQUIRE k B 50000 SHARED", "lock.granted(k)"),
            ("LOCK.RELEASE k B", "lock.released(k)"),
            ("LOCK.FENCE k A 1", ""),
            ("LOCK.RELEASE k A", "lock.released(k) del(k)"),
            ("LOCK.RELEASE k A", ""),
            ("LOCK.MACQUIRE 2 x y A 50000", "lock.granted(x) lock.granted(y)"),
            ("LOCK.BREAK x", "lock.revoked(x) del(x)"),
            ("DEL y", "del(y)"),
            ("LOCK.INFO k", ""),
        ] {
            let reply = client.run(command);

            assert!(!reply.is_error(), "{command}: {reply:?}");
            assert_eq!(new_events(&mut client, &mut subscriber).join(" "), expected_events, "{command}");
        }
    });
}
