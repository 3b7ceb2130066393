//! What the server's log advises if a record in the AOF is damaged.

use crate::support::stream::append_only_file;
use redislock_testkit::{Fsync, Holder, Server, on_every_server};
use std::fs;

/// A power loss can leave a file that has its new length, but not its last bytes.
#[test]
fn zeros_at_the_end_of_the_aof_are_reported_as_damage() {
    on_every_server(|version| {
        let server = Server::builder(version).aof(Fsync::Always).start();
        let token = server.connect().run("LOCK.ACQUIRE k A 600000").int();
        server.kill9();

        let path = append_only_file(&server);
        let intact = fs::read(&path).unwrap();

        // Redis 6.2 wraps the record in a transaction. It would find a damaged EXEC before the module gets the record.
        let record_end = intact.strip_suffix(b"*1\r\n$4\r\nEXEC\r\n").unwrap_or(&intact).len();
        let mut damaged = intact.clone();
        damaged[record_end - 30..record_end].fill(0);
        fs::write(&path, damaged).unwrap();

        let log = server.try_restart().expect_err("the server starts without the lock");
        assert!(log.contains("The file is damaged, or a newer module has written it"), "{log}");
        assert!(log.contains("repair the file: see \"A damaged append-only file\""), "{log}");

        fs::write(&path, intact).unwrap();
        server.restart();
        assert_eq!(Holder::of(&mut server.connect(), "k").fence, token);
    });
}
