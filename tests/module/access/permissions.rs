//! ACL rules for keys, commands and categories apply to the module's commands as they do to the server's own.

use crate::support::{TIMEOUT, send_at_once};
use redislock_testkit::{Client, Holder, Server, eventually, holders, on_every_server};

/// Gives Anna exactly these ACL rules, and returns a connection that is logged in as her.
fn connect_with_rules(server: &Server, rules: &str) -> Client {
    let mut client = server.connect();
    client.run(&format!("ACL SETUSER anna reset on >password {rules}")).assert_ok();
    client.run("AUTH anna password").assert_ok();

    client
}

#[test]
fn a_key_pattern_applies_to_every_key_of_a_command() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut admin = server.connect();
        let mut anna = connect_with_rules(&server, "~lock:* +@all");
        assert!(anna.run("LOCK.ACQUIRE lock:a A 50000").int() > 0);

        for command in [
            "LOCK.ACQUIRE other A 1000",
            "LOCK.ACQUIRE other A 1000 WAIT 0",
            "LOCK.REENTER other A 1000",
            "LOCK.RENEW other A 1000",
            "LOCK.RELEASE other A",
            "LOCK.FENCE other A 1",
            "LOCK.DOWNGRADE other A",
            "LOCK.INFO other",
            "LOCK.WAITERS other",
            "LOCK.BREAK other",
            "LOCK.MACQUIRE 2 lock:b other A 1000",
            "LOCK.MACQUIRE 2 other lock:b A 1000",
            "LOCK.MRENEW 2 lock:a other A 1000",
            "LOCK.MRELEASE 2 lock:a other A",
        ] {
            assert_eq!(anna.run(command).error_code(), "NOPERM", "{command}");
        }

        assert_eq!(admin.run("DBSIZE").int(), 1);
        assert_eq!(anna.run("LOCK.MRELEASE 1 lock:a A").ints(), [0]);
    });
}

/// These commands name no key, so key patterns can't limit what they show.
#[test]
fn a_reader_neither_sees_nor_erases_the_incidents_of_others() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut admin = server.connect();
        admin.run("LOCK.ACQUIRE billing:1 ben 50000").int();
        admin.run("LOCK.BREAK billing:1").int();

        let mut reader = connect_with_rules(&server, "~shipping:* +@read");
        for command in ["LOCK.LOG", "LOCK.BUSY", "LOCK.LOG RESET"] {
            assert_eq!(reader.run(command).error_code(), "NOPERM", "{command}");
        }

        // Older servers have no categories for a module's commands.
        if version.release() >= (7, 2) {
            reader.run("LOCK.INFO shipping:1").assert_nil();
        }

        let mut operator = connect_with_rules(&server, "+@read +lock.log +lock.busy");
        assert_eq!(operator.run("LOCK.LOG").array().len(), 1);
        assert_eq!(operator.run("LOCK.BUSY").array(), []);
    });
}

#[test]
fn single_commands_can_be_denied() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut anna = connect_with_rules(&server, "~* +@all -lock.break -lock.acquire");

        assert_eq!(anna.run("LOCK.BREAK k").error_code(), "NOPERM");
        assert_eq!(anna.run("LOCK.ACQUIRE k A 1000").error_code(), "NOPERM");

        assert_eq!(anna.run("LOCK.REENTER k A 50000").ints()[0], 1);
    });
}

/// By default, a command that a module calls bypasses the ACL rules of the module's caller.
#[test]
fn a_guarded_command_needs_its_own_permissions() {
    on_every_server(|version| {
        if !version.has_guard() {
            return;
        }

        let server = Server::start(version);
        let mut admin = server.connect();
        let mut anna = connect_with_rules(&server, "~k ~x +lock.guard +get +lock.info");
        assert_eq!(admin.run("LOCK.REENTER k A 50000").ints()[0], 1);

        anna.run("LOCK.GUARD k A GET x").assert_nil();
        assert_eq!(anna.run("LOCK.GUARD k A SET x 1").error_code(), "NOPERM");
        assert_eq!(anna.run("LOCK.GUARD k A GET y").error_code(), "NOPERM");
        assert_eq!(anna.run("LOCK.GUARD k A LOCK.RELEASE k A").error_code(), "NOPERM");

        assert_eq!(Holder::of(&mut admin, "k").holds, 1);
    });
}

#[test]
fn read_permission_on_a_key_allows_only_inspection() {
    on_every_server(|version| {
        // Redis 6.2 has no read-only key patterns.
        if version.is_redis_6() {
            return;
        }

        let server = Server::start(version);
        let mut admin = server.connect();
        let mut anna = connect_with_rules(&server, "%R~* +@all");
        assert_eq!(admin.run("LOCK.REENTER k A 50000").ints()[0], 1);

        assert_eq!(holders(&mut anna, "k"), ["A"]);
        assert!(anna.run("LOCK.WAITERS k").array().is_empty());

        for command in [
            "LOCK.RENEW k A 1",
            "LOCK.RELEASE k A",
            "LOCK.BREAK k",
            "LOCK.ACQUIRE k2 A 1",
            "LOCK.FENCE k A 1",
        ] {
            assert_eq!(anna.run(command).error_code(), "NOPERM", "{command}");
        }

        assert_eq!(Holder::of(&mut admin, "k").holds, 1);
    });
}

#[test]
fn acl_categories_allow_and_deny_commands() {
    on_every_server(|version| {
        if !version.has_own_acl_category() {
            return;
        }

        let server = Server::start(version);
        let mut admin = server.connect();
        let mut anna = connect_with_rules(&server, "~* -@all +@lock -@dangerous");

        assert!(anna.run("LOCK.ACQUIRE k A 50000").int() > 0);
        assert_eq!(anna.run("LOCK.BREAK k").error_code(), "NOPERM");
        assert_eq!(anna.run("GET k").error_code(), "NOPERM");

        admin.run("ACL SETUSER anna -@write").assert_ok();

        assert_eq!(anna.run("LOCK.RENEW k A 1000").error_code(), "NOPERM");
        assert_eq!(holders(&mut anna, "k"), ["A"]);
    });
}

/// These commands show the keys of all users.
#[test]
fn busy_and_log_are_denied_to_an_application_user() {
    on_every_server(|version| {
        let server = Server::start(version);
        let rules = match version.has_acl_categories() {
            true => "+@all -@dangerous",
            false => "+@all -@dangerous -lock.break -lock.busy -lock.log",
        };
        let mut anna = connect_with_rules(&server, &format!("~* {rules}"));
        assert!(anna.run("LOCK.ACQUIRE k A 3000000").int() > 0);

        for command in ["LOCK.BUSY", "LOCK.LOG", "LOCK.LOG RESET"] {
            assert_eq!(anna.run(command).error_code(), "NOPERM", "{command}");
        }
    });
}

#[test]
fn a_waiter_whose_user_is_deleted_does_not_get_the_lock() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut admin = server.connect();
        assert!(admin.run("LOCK.ACQUIRE k A 50000").int() > 0);

        let mut anna = connect_with_rules(&server, "~* +@all");
        send_at_once(&mut anna, &["LOCK.ACQUIRE k B 50000 WAIT 0"]);
        eventually(TIMEOUT, || admin.info("lock_waiters").as_deref() == Some("1"));

        assert_eq!(admin.run("ACL DELUSER anna").int(), 1);

        eventually(TIMEOUT, || admin.info("lock_waiters").as_deref() == Some("0"));
        assert_eq!(admin.run("LOCK.RELEASE k A").int(), 0);
        assert!(admin.run("LOCK.ACQUIRE k C 1000").int() > 0);
        assert!(anna.is_closed_within(TIMEOUT));
    });
}
