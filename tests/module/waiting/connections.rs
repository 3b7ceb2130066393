//! The connection of a waiter: disconnects, the CLIENT commands, the server's limits, pipelines and push messages.

use crate::support::{TIMEOUT, assert_waits, enqueue, pipeline, send_at_once, waiter};
use redislock_testkit::{
    Client, Proxy, Reply, Server, cmd, eventually, holders, on_every_server, send, until_blocked,
    until_waiting, waiters,
};
use std::time::Duration;

/// If it stayed, it would be granted the lock, and block the others for its whole TTL.
#[test]
fn a_disconnected_waiter_leaves_the_queue() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut control = server.connect();
        control.run("LOCK.ACQUIRE k A 60000").int();
        let mut b = enqueue(&server, "k", "LOCK.ACQUIRE k B 60000 WAIT 50000");
        let mut c = enqueue(&server, "k", "LOCK.ACQUIRE k C 60000 WAIT 50000");
        assert_waits(&mut b);

        b.close();

        until_waiting(&server, "k", 1);
        until_blocked(&server, 1);

        assert_eq!(control.run("LOCK.RELEASE k A").int(), 0);
        assert!(c.read().int() > 0);
        until_blocked(&server, 0);
    });
}

/// The server can't see that a partitioned client is gone, so it grants the lock to that client.
#[test]
fn a_partitioned_waiter_holds_no_longer_than_its_lease() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut control = server.connect();
        control.run("LOCK.ACQUIRE k A 60000").int();

        let proxy = Proxy::new(server.addr());
        let mut b = Client::connect(proxy.port());
        send!(b, "LOCK.ACQUIRE", "k", "B", 400, "WAIT", 50_000);
        until_waiting(&server, "k", 1);
        let mut c = enqueue(&server, "k", "LOCK.ACQUIRE k C 60000 WAIT 50000");

        proxy.drop_requests(true);
        proxy.drop_replies(true);
        drop(b);
        let replies = pipeline(&mut control, &["LOCK.RELEASE k A", "LOCK.INFO k"]);

        assert_eq!(replies[0].int(), 0);
        let partitioned_holder = &replies[1].field("holders").array()[0];
        assert_eq!(partitioned_holder.field("owner").text(), "B");

        assert!(c.read().int() > partitioned_holder.field("fence").int());
        assert_eq!(holders(&mut control, "k"), ["C"]);
    });
}

#[test]
fn client_unblock_ends_a_wait() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut control = server.connect();
        control.run("LOCK.ACQUIRE k A 60000").int();
        let mut b = server.connect();
        let id = b.client_id();

        for option in [Some("TIMEOUT"), Some("ERROR"), None] {
            send!(b, "LOCK.ACQUIRE", "k", "B", 60_000, "WAIT", 0);
            until_waiting(&server, "k", 1);

            let unblocked = match option {
                Some(option) => cmd!(control, "CLIENT", "UNBLOCK", id, option),
                None => cmd!(control, "CLIENT", "UNBLOCK", id),
            };
            assert_eq!(unblocked.int(), i64::from(version.has_client_unblock()));

            // The module disables CLIENT UNBLOCK on a server that it would crash.
            if !version.has_client_unblock() {
                assert_eq!(control.run("LOCK.RELEASE k A").int(), 0);
                assert!(b.read().int() > 0, "the wait continues");
                return;
            }

            match option {
                Some("ERROR") => assert_eq!(b.read().error_code(), "UNBLOCKED"),
                _ => b.read().assert_nil(),
            }
            until_waiting(&server, "k", 0);
            until_blocked(&server, 0);
        }

        assert_eq!(control.run("LOCK.RELEASE k A").int(), 0);
        assert_eq!(holders(&mut control, "k"), [""; 0]);
        assert!(b.run("LOCK.ACQUIRE k B 60000").int() > 0);
    });
}

#[test]
fn client_kill_and_acl_deluser_remove_waiters_from_the_queue() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut control = server.connect();
        control.run("LOCK.ACQUIRE k A 60000").int();

        let mut b = server.connect();
        let id = b.client_id();
        send!(b, "LOCK.ACQUIRE", "k", "B", 60_000, "WAIT", 0);
        until_waiting(&server, "k", 1);

        control.run("ACL SETUSER guest on >secret ~* &* +@all").assert_ok();
        let mut guest = server.connect();
        guest.run("AUTH guest secret").assert_ok();
        send!(guest, "LOCK.ACQUIRE", "k", "G", 60_000, "WAIT", 0);
        until_waiting(&server, "k", 2);

        let mut c = waiter(&server, "k", "C");

        assert_eq!(cmd!(control, "CLIENT", "KILL", "ID", id).int(), 1);
        assert!(b.is_closed_within(TIMEOUT));
        until_waiting(&server, "k", 2);

        assert_eq!(control.run("ACL DELUSER guest").int(), 1);
        assert!(guest.is_closed_within(TIMEOUT));

        assert_eq!(control.run("LOCK.RELEASE k A").int(), 0);
        assert!(c.read().int() > 0);
        until_blocked(&server, 0);
    });
}

#[test]
fn a_client_with_replies_off_can_wait_and_hold() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut control = server.connect();
        control.run("LOCK.ACQUIRE k A 60000").int();

        let mut b = server.connect();
        send!(b, "CLIENT", "REPLY", "OFF");
        send!(b, "LOCK.ACQUIRE", "k", "B", 60_000, "WAIT", 0);
        until_waiting(&server, "k", 1);

        let mut c = server.connect();
        send!(c, "CLIENT", "REPLY", "SKIP");
        send!(c, "LOCK.ACQUIRE", "k", "C", 60_000, "WAIT", 0);
        until_waiting(&server, "k", 2);

        assert_eq!(control.run("LOCK.RELEASE k A").int(), 0);
        assert_eq!(holders(&mut control, "k"), ["B"]);
        b.run("CLIENT REPLY ON").assert_ok();

        assert_eq!(control.run("LOCK.RELEASE k B").int(), 0);
        assert_eq!(holders(&mut control, "k"), ["C"]);
        until_blocked(&server, 0);

        // If a token had been sent, it would arrive before these replies.
        b.run("CLIENT REPLY ON").assert_ok();
        assert_eq!(c.run("PING").text(), "PONG");
        assert_eq!(holders(&mut control, "k"), ["C"]);
    });
}

/// The server closes such a connection asynchronously, so the disconnect races with the grant.
#[test]
fn a_waiter_over_its_output_buffer_limit_leaves_the_queue() {
    on_every_server(|version| {
        let limit = 2_000_000;
        let server = Server::builder(version)
            .config("client-output-buffer-limit", format!("normal {limit} 0 0"))
            .start();
        let mut control = server.connect();
        control.run("LOCK.ACQUIRE k A 60000").int();

        let mut b = server.connect();
        let id = b.client_id();
        b.hello(3);
        b.run("CLIENT TRACKING ON").assert_ok();

        // The invalidation messages for these long keys will overflow B's buffer.
        let key_count = limit / 100_000 + 10;
        for n in 0..key_count {
            cmd!(b, "GET", format!("{n}{}", "-".repeat(100_000))).assert_nil();
        }

        send!(b, "LOCK.ACQUIRE", "k", "B", 60_000, "WAIT", 0);
        until_waiting(&server, "k", 1);
        let mut c = waiter(&server, "k", "C");

        // During a script the server neither drains the buffer nor closes the connection.
        let overflow_and_release = "
            for n = 0, ARGV[1] - 1 do redis.call('SET', n .. string.rep('-', 100000), 'v') end
            return redis.call('LOCK.RELEASE', 'k', 'A')";
        assert_eq!(cmd!(control, "EVAL", overflow_and_release, 0, key_count).int(), 0);
        eventually(TIMEOUT, || cmd!(control, "CLIENT", "LIST", "ID", id).text().is_empty());

        // If the server asks for the reply before it closes the connection, the module can't know that B never got it.
        // So B may still have the lease.
        let release = control.run("LOCK.RELEASE k B");
        assert!(release.is_nil() || release.int() == 0, "{release:?}");

        assert!(c.read().int() > 0);
        assert_eq!(holders(&mut control, "k"), ["C"]);
        until_blocked(&server, 0);
        assert!(b.is_closed_within(TIMEOUT));
    });
}

#[test]
fn waiters_are_served_at_maxclients() {
    on_every_server(|version| {
        let server = Server::builder(version).config("maxclients", 12).start();
        let mut control = server.connect();
        control.run("LOCK.ACQUIRE k A0 60000").int();
        let mut queue: Vec<Client> = (1..=8).map(|n| waiter(&server, "k", &format!("A{n}"))).collect();

        let mut idle_clients = Vec::new();
        eventually(TIMEOUT, || {
            let mut client = server.try_connect().expect("the kernel still accepts connections");
            let is_refused = !matches!(client.try_cmd(&["PING"]), Ok(Reply::Simple(_)));
            idle_clients.push(client);

            is_refused
        });

        for (n, next) in queue.iter_mut().enumerate() {
            assert_eq!(cmd!(control, "LOCK.RELEASE", "k", format!("A{n}")).int(), 0);
            assert!(next.read().int() > 0);
        }
    });
}

#[test]
fn the_idle_timeout_does_not_close_waiters() {
    on_every_server(|version| {
        let server = Server::builder(version).config("timeout", 2).start();
        let (mut control, mut idle) = (server.connect(), server.connect());
        assert_eq!(idle.run("PING").text(), "PONG");
        control.run("LOCK.ACQUIRE k A 60000").int();
        let mut b = waiter(&server, "k", "B");

        // PING keeps the control connection open.
        eventually(TIMEOUT, || {
            assert_eq!(control.run("PING").text(), "PONG");
            idle.is_closed_within(Duration::from_millis(10))
        });

        assert_eq!(waiters(&mut control, "k"), ["B"]);
        assert_eq!(control.run("LOCK.RELEASE k A").int(), 0);
        assert!(b.read().int() > 0);
    });
}

#[test]
fn a_release_pipelined_behind_a_wait_serves_the_next_waiter() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut control = server.connect();

        for _ in 0..20 {
            control.run("LOCK.ACQUIRE k A 60000").int();
            let mut b = server.connect();
            send_at_once(&mut b, &["LOCK.ACQUIRE k B 60000 WAIT 0", "LOCK.RELEASE k B"]);
            until_waiting(&server, "k", 1);
            let mut c = waiter(&server, "k", "C");

            assert_eq!(control.run("LOCK.RELEASE k A").int(), 0);

            assert!(b.read().int() > 0);
            assert_eq!(b.read().int(), 0);
            assert!(c.read().int() > 0);
            assert_eq!(control.run("LOCK.RELEASE k C").int(), 0);
        }
    });
}

/// The client has received its token, so the disconnect must not undo the grant.
#[test]
fn a_quit_pipelined_behind_a_wait_keeps_the_grant() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut control = server.connect();

        for _ in 0..20 {
            control.run("LOCK.ACQUIRE k A 60000").int();
            let mut b = server.connect();
            send_at_once(&mut b, &["LOCK.ACQUIRE k B 60000 WAIT 0", "QUIT"]);
            until_waiting(&server, "k", 1);

            assert_eq!(control.run("LOCK.RELEASE k A").int(), 0);

            assert!(b.read().int() > 0);
            b.read().assert_ok();
            assert!(b.is_closed_within(TIMEOUT));

            assert_eq!(holders(&mut control, "k"), ["B"]);
            assert_eq!(control.run("LOCK.RELEASE k B").int(), 0);
        }
    });
}

#[test]
fn a_push_message_does_not_end_a_wait() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut control = server.connect();
        control.run("LOCK.ACQUIRE k A 60000").int();

        // B reads both keys, so that the server tracks them.
        let mut b = server.connect();
        b.hello(3);
        b.run("CLIENT TRACKING ON").assert_ok();
        b.run("GET cached").assert_nil();
        assert_eq!(b.run("LOCK.INFO k").field("mode").text(), "exclusive");

        send!(b, "LOCK.ACQUIRE", "k", "B", 60_000, "WAIT", 0);
        until_waiting(&server, "k", 1);

        control.run("SET cached 1").assert_ok();
        eventually(TIMEOUT, || {
            assert_eq!(b.read_timeout(Duration::from_millis(10)), None, "a push message is not a reply");
            format!("{:?}", b.take_pushes()).contains("cached")
        });
        assert_waits(&mut b);

        assert_eq!(control.run("LOCK.RELEASE k A").int(), 0);
        assert!(b.read().int() > 0);
        assert_eq!(b.run("PING").text(), "PONG");

        let pushes = b.take_pushes();
        assert!(format!("{pushes:?}").contains("\"k\""), "the hand-off invalidates the lock: {pushes:?}");
    });
}
