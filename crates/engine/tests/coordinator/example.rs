//! The example, on real servers.

#[allow(dead_code, reason = "its `main` only reads the arguments")]
#[path = "../../examples/plain_redis.rs"]
mod plain_redis;

use redislock_engine::Terms;
use redislock_testkit::{LockInfo, Server, Version, eventually, module_path};

use crate::ms;

#[test]
fn it_waits_takes_renews_and_releases_while_a_node_is_down() {
    let servers = [(); 3].map(|()| Server::builder(Version::first()).module(module_path()).start());
    let urls: Vec<String> = servers.iter().map(Server::url).collect();
    let [down, running @ ..] = &servers;
    let locks = || running.iter().filter_map(|server| LockInfo::of(&mut server.connect(), "k"));

    down.kill9();
    for server in running {
        server.connect().run("LOCK.ACQUIRE k rival 600000").int();
    }

    // It works for longer than the ttl, and fails if it loses the lock.
    let example =
        std::thread::spawn(move || plain_redis::hold(&urls, Terms::new("k", ms(4000)), ms(5000)).unwrap());
    eventually(ms(20_000), || locks().any(|lock| lock.waiters == 1));

    for server in running {
        server.connect().run("LOCK.RELEASE k rival").int();
    }
    eventually(ms(20_000), || locks().count() == 2);

    example.join().unwrap();
    assert_eq!(locks().count(), 0);
}
