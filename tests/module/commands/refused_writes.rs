//! `maxmemory` and `min-replicas-to-write` apply to the module's commands as they do to the server's own.

use redislock_testkit::{Holder, Server, cmd, holders, on_every_server};

#[test]
fn only_acquisitions_are_refused_when_memory_is_full() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        let token = client.run("LOCK.ACQUIRE k A 50000").int();
        assert!(client.run("LOCK.ACQUIRE k2 A 50000").int() > 0);

        client.run("CONFIG SET maxmemory 1").assert_ok();

        for command in [
            "LOCK.ACQUIRE free B 1000",
            "LOCK.ACQUIRE k B 1000 WAIT 0",
            "LOCK.REENTER k A 1000",
            "LOCK.MACQUIRE 1 free B 1000",
        ] {
            assert_eq!(client.run(command).error_code(), "OOM", "{command}");
        }

        let script = "return redis.call('LOCK.ACQUIRE', 'free', 'B', 1000)";
        assert!(cmd!(client, "EVAL", script, 0).error().contains("OOM"));

        // Holders must be able to finish their work.
        assert_eq!(client.run("LOCK.RENEW k A 50000").int(), token);
        assert_eq!(client.run("LOCK.FENCE k A 1").int(), token);
        assert_eq!(client.run("LOCK.MRENEW 1 k A 50000").ints(), [token]);
        assert_eq!(client.run("LOCK.DOWNGRADE k A").int(), token);
        assert_eq!(Holder::of(&mut client, "k").fence, token);
        assert_eq!(client.run("LOCK.RELEASE k A").int(), 0);
        assert_eq!(client.run("LOCK.BREAK k2").int(), 1);

        client.run("CONFIG SET maxmemory 0").assert_ok();
        assert!(client.run("LOCK.ACQUIRE free B 1000").int() > 0);
    });
}

#[test]
fn writes_are_refused_with_too_few_replicas() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        assert!(client.run("LOCK.ACQUIRE k A 50000").int() > 0);
        let dump_before = client.run("DUMP k");

        client.run("CONFIG SET min-replicas-to-write 1").assert_ok();

        for command in ["LOCK.ACQUIRE free A 1000", "LOCK.RENEW k A 1000", "LOCK.RELEASE k A", "LOCK.BREAK k"]
        {
            assert_eq!(client.run(command).error_code(), "NOREPLICAS", "{command}");
        }
        assert_eq!(holders(&mut client, "k"), ["A"]);

        client.run("CONFIG SET min-replicas-to-write 0").assert_ok();
        assert_eq!(client.run("DUMP k"), dump_before);
    });
}
