//! What the module costs those who don't use it: the instructions of Redis 8.8 for their commands, in pipelines, as a
//! multiple of those of the same process before it loads the module. Two processes differ by some percent, since each hashes
//! names with its own secret. The periodic work of the server is paused, because callgrind would inflate its share.

use redislock_testkit::{Client, Server, Version, cmd, eventually, module_path, wait_in_sync};
use std::time::Duration;

use crate::table::{Row, Table};

const PIPELINE: usize = 50;
const KEYS: usize = 1_000;
const PIPELINES: usize = 100;

/// Callgrind slows the server, so the rate is a proportion: 1,000 grants a second beside 500,000 commands a second.
const PIPELINES_PER_GRANT: usize = 10;

const PATIENCE: Duration = Duration::from_secs(300);

const COMMANDS: [&str; 3] = ["GET <key>", "SET <key> value EX 9000", "EXPIRE <key> 9000"];

#[derive(Clone, Copy, Default)]
struct Scene {
    has_replica: bool,
    locks: usize,
    /// Whether locks are granted and released meanwhile. Their instructions are counted, too.
    has_grants: bool,
}

pub(crate) fn table() -> Table {
    let alone = Scene { locks: 1, ..Scene::default() };
    let group = Scene { has_replica: true, ..alone };

    let columns = ["multiple of a server without the module", "GET", "SET EX", "EXPIRE"].map(str::to_owned);
    let rows = vec![
        row("other clients: no lock exists, but one did", Scene { locks: 0, ..alone }),
        row("other clients: one lock is held", alone),
        row("other clients: one lock, with `replicas`", group),
        row("other clients: 100,000 locks", Scene { locks: 100_000, ..alone }),
        row("other clients: 1,000 grants a second", Scene { has_grants: true, ..alone }),
        row("other clients: 1,000 grants a second, with `replicas`", Scene { has_grants: true, ..group }),
    ];

    Table { columns: columns.to_vec(), rows }
}

fn row(name: &'static str, scene: Scene) -> Row {
    Row { name, measure: Box::new(move || multiples(scene)) }
}

fn multiples(scene: Scene) -> Vec<String> {
    let builder = || Server::builder(Version::named("redis-8.8"));
    let settings = ["replicas", if scene.has_replica { "1" } else { "0" }, "quarantine-time", "1"];

    let server = builder().without_module().callgrind().start();
    let replica = scene.has_replica.then(|| builder().module_args(settings).replica_of(&server).start());
    replica.iter().for_each(|replica| wait_in_sync(&server, replica));

    let mut client = server.connect();
    client.set_patience(PATIENCE);
    send(&mut client, (0..KEYS).map(|n| command_at(COMMANDS[1], n)));

    server.count_instructions();
    let without = count(&server, &mut client, false);

    let module = module_path().display().to_string();
    client.cmd(&[&["MODULE", "LOAD", &module][..], &settings].concat()).ok();
    grant_and_release(&mut client);

    // In the same database, the locks would change the cost of the server's own lookups, as any keys do.
    cmd!(client, "SELECT", 1).ok();
    send(&mut client, (0..scene.locks).map(|n| format!("LOCK.ACQUIRE lock:{n} A 9000000")));
    cmd!(client, "SELECT", 0).ok();

    let with = count(&server, &mut client, scene.has_grants);
    with.iter().zip(without).map(|(with, without)| format!("{:.2}", with / without)).collect()
}

/// The instructions for each of the commands.
fn count(server: &Server, client: &mut Client, has_grants: bool) -> [f64; 3] {
    // Meanwhile the server finishes rehashing, and the module stops watching the event loop.
    std::thread::sleep(Duration::from_secs(3));
    cmd!(client, "DEBUG", "PAUSE-CRON", 1).ok();

    let counts = COMMANDS.map(|command| {
        send(client, (0..KEYS).map(|n| command_at(command, n)));
        let before = server.instructions();

        for pipeline in 0..PIPELINES {
            send(client, (0..PIPELINE).map(|n| command_at(command, pipeline * PIPELINE + n)));

            if has_grants && pipeline % PIPELINES_PER_GRANT == 0 {
                grant_and_release(client);
            }
        }

        (server.instructions() - before) as f64
    });

    cmd!(client, "DEBUG", "PAUSE-CRON", 0).ok();
    counts
}

fn command_at(command: &str, number: usize) -> String {
    command.replace("<key>", &format!("key:{:012}", number % KEYS))
}

fn grant_and_release(holder: &mut Client) {
    eventually(PATIENCE, || !cmd!(holder, "LOCK.ACQUIRE", "lock", "A", 30_000).is_error());
    cmd!(holder, "LOCK.RELEASE", "lock", "A").int();
}

/// Sends commands in pipelines, each in one piece.
fn send(client: &mut Client, commands: impl Iterator<Item = String>) {
    let encode = |command: String| {
        let words: Vec<_> = command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        format!("*{}\r\n{}", words.len(), words.concat())
    };

    for pipeline in commands.map(encode).collect::<Vec<_>>().chunks(PIPELINE) {
        client.send_raw(pipeline.concat().as_bytes());

        for command in pipeline {
            let reply = client.read();
            assert!(!reply.is_error() && !reply.is_nil(), "{command}: {reply:?}");
        }
    }
}
