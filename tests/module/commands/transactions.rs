//! The commands with WATCH, in MULTI, and in scripts and functions.

use std::thread::sleep;
use std::time::Duration;

use crate::support::{TIMEOUT, pipeline, start_request};
use redislock_testkit::{Client, Holder, Reply, Server, cmd, eventually, on_every_server};

/// Runs a transaction, and returns whether the change of a watched key has aborted it.
fn exec_is_aborted(client: &mut Client) -> bool {
    client.run("MULTI").assert_ok();
    assert_eq!(client.run("PING").text(), "QUEUED");

    client.run("EXEC").is_nil()
}

/// Runs a command on the key `k` from a Lua script.
fn run_in_script(client: &mut Client, command: &str) -> Reply {
    let words: Vec<_> = command.split(' ').map(|word| format!("'{word}'")).collect();
    let script = format!("return redis.call({})", words.join(", "));

    cmd!(client, "EVAL", script, 1, "k")
}

#[track_caller]
fn assert_nobody_waits(server: &Server) {
    assert_eq!(server.info("lock_waiters"), "0");
    assert_eq!(server.info("blocked_clients"), "0");
}

#[test]
fn watch_detects_only_commands_that_change_the_lock() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut watcher = server.connect();
        let mut aborts_exec = |command: &str| {
            watcher.run("WATCH k").assert_ok();
            assert!(!server.connect().run(command).is_error(), "{command}");

            exec_is_aborted(&mut watcher)
        };

        for command in [
            "LOCK.ACQUIRE k A 50000",
            "LOCK.RENEW k A 50000",
            "LOCK.REENTER k A 50000",
            "LOCK.RELEASE k A",
            "LOCK.DOWNGRADE k A",
            "LOCK.ACQUIRE k B 50000 SHARED",
            "LOCK.BREAK k B",
            "LOCK.RELEASE k A ALL",
            "LOCK.MACQUIRE 2 other k A 50000",
            "LOCK.MRENEW 2 other k A 50000",
            "LOCK.MRELEASE 2 other k A",
            "LOCK.ACQUIRE k A 50000",
        ] {
            assert!(aborts_exec(command), "{command} did not abort the transaction");
        }

        for command in [
            "LOCK.ACQUIRE k B 50000",
            "LOCK.RENEW k B 50000",
            "LOCK.RELEASE k B",
            "LOCK.INFO k",
            "LOCK.WAITERS k",
            "LOCK.BREAK k B",
            "LOCK.MACQUIRE 2 free k B 50000",
        ] {
            assert!(!aborts_exec(command), "{command} changed nothing, but aborted the transaction");
        }

        assert!(aborts_exec("DEL k"));
    });
}

#[test]
fn watch_detects_an_expiry() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        // In one pipeline, so that WATCH runs before the lease expires.
        let replies = pipeline(&mut client, &["LOCK.ACQUIRE k A 300", "WATCH k"]);
        assert!(replies[0].int() > 0);
        replies[1].assert_ok();

        sleep(Duration::from_millis(330));

        assert!(exec_is_aborted(&mut client));
    });
}

#[test]
fn watch_detects_a_hand_off() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        let token = client.run("LOCK.ACQUIRE k A 50000").int();
        let mut waiter = start_request(&server, "LOCK.ACQUIRE k B 50000 WAIT 0");
        eventually(TIMEOUT, || server.info("lock_waiters") == "1");

        // In one pipeline, so that WATCH runs before the lease expires.
        let replies = pipeline(&mut client, &["LOCK.RENEW k A 300", "WATCH k"]);
        assert_eq!(replies[0].int(), token);
        replies[1].assert_ok();

        assert!(waiter.read().int() > token);
        assert!(exec_is_aborted(&mut client));
    });
}

/// A transaction is atomic, so nobody could release the lock while it waits.
#[test]
fn wait_does_not_block_in_a_transaction() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        assert!(client.run("LOCK.ACQUIRE k A 50000").int() > 0);

        client.run("MULTI").assert_ok();
        for command in [
            "LOCK.ACQUIRE k B 1000 WAIT 0",
            "LOCK.REENTER k B 1000 WAIT 500000",
            "LOCK.MACQUIRE 2 free k B 1000 WAIT 0",
            "LOCK.RELEASE k A",
            "LOCK.ACQUIRE k B 50000 WAIT 0 SESSION",
            "LOCK.ACQUIRE k B 1000",
            "LOCK.ACQUIRE k C 1000 0",
        ] {
            assert_eq!(client.run(command).text(), "QUEUED", "{command}");
        }
        let exec = client.run("EXEC");

        let replies = exec.array();
        assert!(replies[..3].iter().all(Reply::is_nil), "{replies:?}");
        assert_eq!(replies[3].int(), 0);
        assert!(replies[4].int() > 0);
        assert_eq!(replies[5].error_code(), "HELD");
        assert_eq!(replies[6].error_code(), "ERR");

        let holder = Holder::of(&mut client, "k");
        assert_eq!(holder.owner, b"B");
        assert!(holder.session);
        assert_eq!(client.run("EXISTS free").int(), 0);
        assert_eq!(server.info("lock_waiters"), "0");
    });
}

#[test]
fn a_failed_or_discarded_transaction_leaves_the_lock_unchanged() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        assert!(client.run("LOCK.ACQUIRE k B 50000 SESSION").int() > 0);

        // Redis 6.2 does not know the arity, so the command fails only when it runs.
        client.run("MULTI").assert_ok();
        if version.is_redis_6() {
            assert_eq!(client.run("LOCK.ACQUIRE k").text(), "QUEUED");
            assert!(client.run("EXEC").array()[0].is_error());
        } else {
            assert_eq!(client.run("LOCK.ACQUIRE k").error_code(), "ERR");
            assert_eq!(client.run("EXEC").error_code(), "EXECABORT");
        }

        client.run("MULTI").assert_ok();
        assert_eq!(client.run("LOCK.RELEASE k B").text(), "QUEUED");
        client.run("DISCARD").assert_ok();

        assert_eq!(Holder::of(&mut client, "k").owner, b"B");
    });
}

/// A script is atomic, so nobody could release the lock while it waits.
#[test]
fn wait_does_not_block_in_a_script() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        assert!(client.run("LOCK.ACQUIRE k A 50000").int() > 0);

        run_in_script(&mut client, "LOCK.ACQUIRE k B 1000 WAIT 0").assert_nil();
        run_in_script(&mut client, "LOCK.REENTER k B 1000 WAIT 50000").assert_nil();
        run_in_script(&mut client, "LOCK.MACQUIRE 1 k B 1000 WAIT 0").assert_nil();

        let release_and_acquire = "redis.call('LOCK.RELEASE', KEYS[1], 'A')
            return redis.call('LOCK.ACQUIRE', KEYS[1], 'B', 50000, 'WAIT', 0)";
        assert!(cmd!(client, "EVAL", release_and_acquire, 1, "k").int() > 0);

        assert_eq!(Holder::of(&mut client, "k").owner, b"B");
        assert_nobody_waits(&server);
    });
}

#[test]
fn a_script_receives_errors_and_maps() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        assert!(client.run("LOCK.ACQUIRE k A 50000").int() > 0);

        for (command, error) in [
            ("LOCK.RENEW k A 1000 SESSION", "SESSION can't be used in scripts"),
            ("LOCK.ACQUIRE k A 1000", "HELD"),
            ("LOCK.RENEW k A 0", "ttl must be between"),
        ] {
            let reply = run_in_script(&mut client, command);
            assert!(reply.error().contains(error), "{command}: {reply:?}");
        }

        let read_mode = "local info = redis.call('LOCK.INFO', KEYS[1]) return info[2]";
        assert_eq!(cmd!(client, "EVAL", read_mode, 1, "k").text(), "exclusive");

        assert_eq!(Holder::of(&mut client, "k").holds, 1);
        assert_nobody_waits(&server);
    });
}

/// Redis does not roll back the writes of a script.
#[test]
fn a_lock_stays_held_if_its_script_fails_later() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        let script = "redis.call('LOCK.ACQUIRE', 'k2', 'B', 50000) return redis.call('GET', 'k2')";

        assert!(cmd!(client, "EVAL", script, 0).error().contains("WRONGTYPE"));

        assert_eq!(Holder::of(&mut client, "k2").owner, b"B");
        assert_nobody_waits(&server);
    });
}

#[test]
fn wait_does_not_block_in_a_function() {
    on_every_server(|version| {
        if !version.has_functions() {
            return;
        }

        let server = Server::start(version);
        let mut client = server.connect();
        assert!(client.run("LOCK.ACQUIRE k B 50000").int() > 0);

        let library = "#!lua name=locks
            redis.register_function('acquire', function(keys, args)
                return redis.call('LOCK.ACQUIRE', keys[1], args[1], 50000, 'WAIT', 0)
            end)";
        assert_eq!(cmd!(client, "FUNCTION", "LOAD", library).text(), "locks");

        client.run("FCALL acquire 1 k C").assert_nil();
        assert!(client.run("FCALL acquire 1 free C").int() > 0);

        assert_eq!(client.run("LOCK.INFO free").field("mode").text(), "exclusive");
        assert_nobody_waits(&server);
    });
}

#[test]
fn the_no_writes_flag_allows_inspection_but_not_renewal() {
    on_every_server(|version| {
        if !version.has_functions() {
            return;
        }

        let server = Server::start(version);
        let mut client = server.connect();
        assert!(client.run("LOCK.ACQUIRE k C 50000").int() > 0);

        let library = "#!lua name=locks
            redis.register_function{function_name='mode', flags={'no-writes'}, callback=function(keys, args)
                return redis.call('LOCK.INFO', keys[1])[2]
            end}";
        assert_eq!(cmd!(client, "FUNCTION", "LOAD", library).text(), "locks");
        assert_eq!(client.run("FCALL_RO mode 1 k").text(), "exclusive");

        let renew = "#!lua flags=no-writes\nreturn redis.call('LOCK.RENEW', KEYS[1], 'C', 1000)";
        assert!(cmd!(client, "EVAL", renew, 1, "k").is_error());
        assert_nobody_waits(&server);
    });
}
