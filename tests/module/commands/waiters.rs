//! LOCK.WAITERS: lists the queue of a lock.

use crate::support::enqueue;
use redislock_testkit::{Client, Reply, Server, on_every_server};

#[test]
fn waiters_are_listed_in_order_with_their_mode_and_timeout() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        assert_eq!(client.run("LOCK.WAITERS k").array(), []);

        client.run("LOCK.ACQUIRE k A 60000").int();
        let _waiters = enqueue_writer_and_reader(&server);

        for protocol in [2, 3] {
            client.hello(protocol);
            let queue = client.run("LOCK.WAITERS k");

            let [writer, reader] = queue.array() else { panic!("{queue:?}") };
            assert_eq!(matches!(writer, Reply::Map(_)), protocol == 3 && !version.is_redis_6());

            assert_eq!(writer.field("owner").text(), "B");
            assert_eq!(writer.field("mode").text(), "exclusive");
            let (waited, left) = (writer.field("waited").int(), writer.field("timeout").int());
            assert!(waited >= 0 && (29_998..=30_000).contains(&(waited + left)), "{waited} {left}");

            assert_eq!(reader.field("owner").text(), "C");
            assert_eq!(reader.field("mode").text(), "shared");
            assert_eq!(reader.field("timeout").int(), -1);
        }
    });
}

#[test]
fn count_limits_the_list() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        client.run("LOCK.ACQUIRE k A 60000").int();
        let _waiters = enqueue_writer_and_reader(&server);

        for protocol in [2, 3] {
            client.hello(protocol);

            assert_eq!(client.run("LOCK.WAITERS k COUNT 1").array().len(), 1);
            assert_eq!(client.run("LOCK.INFO k").field("waiters").int(), 2);
        }

        assert_eq!(client.run("LOCK.WAITERS k COUNT 0").error_code(), "ERR");
    });
}

fn enqueue_writer_and_reader(server: &Server) -> [Client; 2] {
    [
        enqueue(server, "k", "LOCK.ACQUIRE k B 60000 WAIT 30000"),
        enqueue(server, "k", "LOCK.ACQUIRE k C 60000 SHARED LIMIT 3 WAIT 0"),
    ]
}
