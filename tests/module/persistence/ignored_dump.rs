//! A server with `appendonly yes` and no AOF ignores its dump, and later overwrites it. The module refuses such a start.

use crate::support::{TIMEOUT, pipeline};
use redislock_testkit::{
    Builder, Cluster, Fsync, Server, Version, cmd, eventually, module_path, on_every_server, wait_in_sync,
};

/// A server without an AOF that has run these commands, and has stopped with a dump.
fn stopped_after(builder: Builder, commands: &[&str]) -> Server {
    let server = builder.save().start();
    pipeline(&mut server.connect(), commands);
    server.terminate();

    server
}

fn turn_aof_on(server: &mut Server) {
    server.reconfigure(|builder| builder.module(module_path()).aof(Fsync::EverySec));
}

fn plain(version: Version) -> Builder {
    Server::builder(version).without_module()
}

#[test]
fn the_start_is_refused_and_the_way_out_keeps_the_data() {
    on_every_server(|version| {
        let builder = plain(version).config("dbfilename", "shop.rdb").config("appendfilename", "shop.aof");
        let mut server = stopped_after(builder, &["SELECT 9", "SET order paid"]);
        turn_aof_on(&mut server);

        // A service manager tries again, when Redis 6.2 has left an empty AOF.
        for _ in 0..2 {
            let log = server.try_restart().unwrap_err();
            assert!(log.contains("/shop.rdb") && log.contains("CONFIG SET appendonly yes"), "{log}");
        }

        server.reconfigure(|builder| builder.config("appendonly", "no"));
        server.restart();
        server.connect().run("CONFIG SET appendonly yes").assert_ok();
        eventually(TIMEOUT, || {
            server.info("aof_rewrite_scheduled") == "0" && server.info("aof_rewrite_in_progress") == "0"
        });

        turn_aof_on(&mut server);
        server.restart();
        assert_eq!(pipeline(&mut server.connect(), &["SELECT 9", "GET order"])[1].text(), "paid");
    });
}

#[test]
fn functions_count_as_data() {
    on_every_server(|version| {
        if version.is_redis_6() {
            return;
        }

        let mut server = plain(version).save().start();
        let library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
        assert_eq!(cmd!(server.connect(), "FUNCTION", "LOAD", library).text(), "shop");
        server.terminate();

        turn_aof_on(&mut server);
        assert!(server.try_restart().unwrap_err().contains("would start empty"));
    });
}

#[test]
fn a_dump_without_keys_starts_even_with_the_token_counter() {
    on_every_server(|version| {
        let never_used = stopped_after(plain(version), &["PING"]);
        let emptied =
            stopped_after(Server::builder(version), &["LOCK.ACQUIRE k A 60000", "LOCK.RELEASE k A"]);

        for mut server in [never_used, emptied] {
            assert!(server.dir().join("dump.rdb").exists());
            turn_aof_on(&mut server);
            server.restart();
        }
    });
}

#[test]
fn a_replica_starts_and_gets_its_data_from_its_primary() {
    on_every_server(|version| {
        let primary = Server::start(version);
        let replica = Server::builder(version).replica_of(&primary).save().start();
        let cluster = Cluster::start(version, 1);
        let in_cluster = cluster.add_replica(0, Builder::save);

        for (primary, mut replica) in [(&primary, replica), (cluster.node(0), in_cluster)] {
            primary.connect().run("SET order paid").assert_ok();
            wait_in_sync(primary, &replica);
            replica.terminate();

            turn_aof_on(&mut replica);
            replica.restart();
            eventually(TIMEOUT, || replica.connect().run("DBSIZE") == primary.connect().run("DBSIZE"));
        }
    });
}

#[test]
fn a_primary_of_a_cluster_is_refused_too() {
    on_every_server(|version| {
        let mut node = Server::builder(version).cluster().start();
        let other = stopped_after(plain(version), &["SET order paid"]);
        node.terminate();
        std::fs::copy(other.dir().join("dump.rdb"), node.dir().join("dump.rdb")).unwrap();

        turn_aof_on(&mut node);
        assert!(node.try_restart().unwrap_err().contains("would start empty"));
    });
}

#[test]
fn module_load_works_during_the_first_rewrite() {
    on_every_server(|version| {
        let server = plain(version).start();
        let mut client = server.connect();
        pipeline(
            &mut client,
            &[
                "SET order paid",
                "SAVE",
                "CONFIG SET rdb-key-save-delay 600000000",
                "CONFIG SET appendonly yes",
            ],
        );

        cmd!(client, "MODULE", "LOAD", module_path().display().to_string()).assert_ok();

        assert_eq!(server.info("aof_rewrite_in_progress"), "1");
        client.run("CONFIG SET appendonly no").assert_ok();
    });
}
