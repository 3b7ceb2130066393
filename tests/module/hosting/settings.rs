//! The module's settings: as arguments of `loadmodule`, with CONFIG, and in the configuration file.

use crate::support::{TIMEOUT, start_request};
use redislock_testkit::{Client, Server, cmd, eventually, on_every_server};

fn config_get(client: &mut Client, name: &str) -> String {
    cmd!(client, "CONFIG", "GET", name).field(name).text().to_owned()
}

#[test]
fn settings_are_arguments_of_loadmodule() {
    on_every_server(|version| {
        let server = Server::builder(version).module_args(["max-ttl", "50000", "MAX-WAITERS", "1"]).start();
        let mut client = server.connect();

        let too_long = client.run("LOCK.ACQUIRE k A 50001");
        assert_eq!(too_long.error(), "ERR ttl must be between 1 and 50000 milliseconds, the setting max-ttl");
        let token = client.run("LOCK.ACQUIRE k A 50000").int();

        let mut waiter = start_request(&server, "LOCK.ACQUIRE k B 1000 WAIT 0");
        eventually(TIMEOUT, || server.info("lock_waiters") == "1");
        assert_eq!(client.run("LOCK.ACQUIRE k C 1000 WAIT 0").error_code(), "QUEUEFULL");

        assert_eq!(client.run("LOCK.RELEASE k A").int(), 0);
        assert!(waiter.read().int() > token);
    });
}

#[test]
fn an_invalid_argument_of_loadmodule_stops_the_start_and_logs_the_reason() {
    on_every_server(|version| {
        for (args, reason) in [
            (&["max-ttl"][..], "setting 'max-ttl' has no value"),
            (&["max-ttl", "0"], "setting 'max-ttl' must be between 1 and"),
            (&["max-ttl", "-1"], "setting 'max-ttl' must be between 1 and"),
            (&["max-ttl", "1e3"], "setting 'max-ttl' must be between 1 and"),
            (&["max-ttl", "05"], "setting 'max-ttl' must be between 1 and"),
            (&["max-ttl", "99999999999999999999"], "setting 'max-ttl' must be between 1 and"),
            (&["max-ttl", "5", "max-ttl", "6"], "setting 'max-ttl' is given twice"),
            (
                &["max-waiters", "1.0"],
                "setting 'max-waiters' must be between 0 and 1000000. It takes a whole number",
            ),
            (&["max-waiters", "x"], "setting 'max-waiters' must be between 0 and"),
            (&["max-waiters", "5", "extra"], "unknown setting 'extra'"),
            (&["", "5"], "unknown setting ''"),
            (&["100%s%n", "5"], "unknown setting '100%s%n'"),
        ] {
            let log = Server::builder(version).module_args(args.iter().copied()).try_start().unwrap_err();

            assert!(log.contains(&format!("redislock is not loaded: {reason}")), "{args:?}: {log}");
        }
    });
}

#[test]
fn config_reads_changes_and_saves_the_settings() {
    on_every_server(|version| {
        let server = Server::builder(version).module_args(["max-ttl", "5000"]).start();
        let mut client = server.connect();

        if !version.has_config() {
            assert!(client.run("CONFIG GET lock.*").array().is_empty());
            assert!(client.run("CONFIG SET lock.max-ttl 7000").is_error());
            return;
        }

        assert_eq!(client.run("CONFIG GET lock.*").pairs().len(), 10);
        assert_eq!(config_get(&mut client, "lock.max-ttl"), "5000");
        assert_eq!(config_get(&mut client, "lock.max-waiters"), "100000");

        client.run("CONFIG SET lock.max-ttl 7000 lock.max-waiters 3").assert_ok();
        assert!(client.run("LOCK.ACQUIRE k A 7000").int() > 0);
        assert!(client.run("LOCK.ACQUIRE k2 A 7001").error().contains("between 1 and 7000"));

        for (flag, default) in [("lock.quarantine", "auto"), ("lock.foreign-locks", "no")] {
            assert_eq!(config_get(&mut client, flag), default);
            cmd!(client, "CONFIG", "SET", flag, "yes").assert_ok();
            assert_eq!(config_get(&mut client, flag), "yes");
            cmd!(client, "CONFIG", "SET", flag, "no").assert_ok();
        }

        for invalid in [
            "CONFIG SET lock.max-ttl 0",
            "CONFIG SET lock.max-ttl x",
            "CONFIG SET lock.max-waiters -1",
            "CONFIG SET lock.nonsense 1",
            "CONFIG SET lock.quarantine 1",
        ] {
            assert!(client.run(invalid).is_error(), "{invalid}");
        }
        assert_eq!(config_get(&mut client, "lock.max-ttl"), "7000");

        client.run("CONFIG REWRITE").assert_ok();
        server.restart();

        let mut client = server.connect();
        assert_eq!(config_get(&mut client, "lock.max-ttl"), "7000");
        assert_eq!(config_get(&mut client, "lock.max-waiters"), "3");
    });
}

#[test]
fn a_setting_can_be_a_line_of_the_configuration_file() {
    on_every_server(|version| {
        let builder = Server::builder(version).config("lock.max-ttl", 7000);

        if !version.has_config() {
            let log = builder.try_start().unwrap_err();
            assert!(log.contains("lock.max-ttl"), "{log}");
            return;
        }

        let server = builder.start();

        assert!(server.connect().run("LOCK.ACQUIRE k A 7001").error().contains("between 1 and 7000"));
    });
}

#[test]
fn an_invalid_line_of_the_configuration_file_stops_the_start() {
    on_every_server(|version| {
        if !version.has_config() {
            return;
        }

        for (name, value) in [("lock.max-ttl", "0"), ("lock.max-ttl", "x"), ("lock.no-such-setting", "1")] {
            let log = Server::builder(version).config(name, value).try_start().unwrap_err();

            // The message has either "Config" or "config".
            assert!(log.contains("onfig"), "{name} {value}: {log}");
        }
    });
}
