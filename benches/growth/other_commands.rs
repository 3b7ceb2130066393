//! What the module costs those who don't use it: the instructions of Redis 8.8 for their commands, in pipelines, as a
//! multiple of those of the same servers without the module.

use redislock_testkit::{Builder, Client, Server, Version, cmd, eventually, wait_in_sync};
use std::sync::LazyLock;
use std::time::Duration;

use crate::table::{Row, Table};

const PIPELINE: usize = 50;
const KEYS: usize = 1_000;
/// How many pipelines one count has, and of how many counts the least is taken. The others have a tick of the server.
const PIPELINES: usize = 100;
const COUNTS: usize = 4;

/// Callgrind slows the server, so the rate is a proportion: 1,000 grants a second beside 500,000 commands a second.
const PIPELINES_PER_GRANT: usize = 10;

const PATIENCE: Duration = Duration::from_secs(300);

const COMMANDS: [&str; 3] = ["GET <key>", "SET <key> value EX 9000", "EXPIRE <key> 9000"];

#[derive(Clone, Copy, Default)]
struct Scene {
    has_module: bool,
    has_replica: bool,
    locks: usize,
    /// Whether locks are granted and released meanwhile. Their instructions are counted, too.
    has_grants: bool,
}

static PLAIN: LazyLock<[f64; 3]> = LazyLock::new(|| measure(Scene::default()));
static PLAIN_WITH_REPLICA: LazyLock<[f64; 3]> =
    LazyLock::new(|| measure(Scene { has_replica: true, ..Scene::default() }));

pub(crate) fn table() -> Table {
    let alone = Scene { has_module: true, locks: 1, ..Scene::default() };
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
    let cells = move || {
        let plain = if scene.has_replica { *PLAIN_WITH_REPLICA } else { *PLAIN };
        measure(scene).iter().zip(plain).map(|(cost, plain)| format!("{:.2}", cost / plain)).collect()
    };

    Row { name, measure: Box::new(cells) }
}

fn builder(scene: Scene) -> Builder {
    let builder = Server::builder(Version::named("redis-8.8"));

    match scene {
        Scene { has_module: false, .. } => builder.without_module(),
        Scene { has_replica: true, .. } => builder.module_args(["replicas", "1", "quarantine-time", "1"]),
        _ => builder,
    }
}

/// The instructions for each of the commands.
fn measure(scene: Scene) -> [f64; 3] {
    let server = builder(scene).callgrind().start();
    let replica = scene.has_replica.then(|| builder(scene).replica_of(&server).start());
    replica.iter().for_each(|replica| wait_in_sync(&server, replica));

    let [mut client, mut holder] = [(); 2].map(|()| server.connect());
    client.set_patience(PATIENCE);

    if scene.has_module {
        grant_and_release(&mut holder);
        send(&mut holder, (0..scene.locks).map(|n| format!("LOCK.ACQUIRE lock:{n} A 9000000")));
    }
    send(&mut client, (0..KEYS).map(|n| command_at(COMMANDS[1], n)));

    cmd!(client, "CONFIG", "SET", "hz", 1, "dynamic-hz", "no").ok();
    server.count_instructions();

    COMMANDS.map(|command| {
        let count = |_| {
            let before = server.instructions();

            for pipeline in 0..PIPELINES {
                send(&mut client, (0..PIPELINE).map(|n| command_at(command, pipeline * PIPELINE + n)));

                if scene.has_grants && pipeline % PIPELINES_PER_GRANT == 0 {
                    grant_and_release(&mut holder);
                }
            }

            server.instructions() - before
        };

        (0..COUNTS).map(count).min().expect("several counts") as f64
    })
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
