//! LOCK.BUSY: the locks with the longest queues.

use super::client_list_entry;
use redislock_testkit::{Client, Server, on_every_server, send, until_waiting};

/// Queues `count` requests for a key, and returns their connections.
fn add_waiters(server: &Server, key: &str, count: usize) -> Vec<Client> {
    let mut waiters: Vec<_> = (0..count).map(|_| server.connect()).collect();

    for (n, waiter) in waiters.iter_mut().enumerate() {
        // Each key has its own owners. Owners that wait for two keys could deadlock if I/O threads reorder requests.
        send!(waiter, "LOCK.ACQUIRE", key, format!("{key}-W{n}"), 3_000_000, "WAIT", 0);
    }
    until_waiting(server, key, count);

    waiters
}

#[test]
fn busy_lists_only_locks_with_waiters_longest_queue_first() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        for n in 0..2_000 {
            send!(client, "LOCK.ACQUIRE", format!("k{n}"), "A", 3_000_000);
        }
        for _ in 0..2_000 {
            assert!(client.read().int() > 0);
        }
        let _waiters =
            [("k7", 30), ("k8", 3), ("k9", 7)].map(|(key, count)| add_waiters(&server, key, count));

        let busiest = client.run("LOCK.BUSY COUNT 2");

        let queues: Vec<_> = busiest
            .array()
            .iter()
            .map(|queue| (queue.field("key").text(), queue.field("waiters").int(), queue.field("db").int()))
            .collect();
        assert_eq!(queues, [("k7", 30, 0), ("k9", 7, 0)]);
        assert_eq!(client.run("LOCK.BUSY").array().len(), 3);

        // The client ids lead an operator to the holder and to the waiters.
        let holder = &busiest.array()[0].field("holders").array()[0];
        assert_eq!(holder.field("owner").text(), "A");
        assert_eq!(holder.field("client").int(), client.client_id());

        let waiter_id = client.run("LOCK.WAITERS k7 COUNT 1").array()[0].field("client").int();
        assert!(client_list_entry(&mut client, waiter_id).to_lowercase().contains("cmd=lock.acquire"));
    });
}
