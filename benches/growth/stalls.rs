//! Large bursts: the worst generated scene of the deadlock search, and how long other clients must wait meanwhile.
//!
//! These are times, not instructions, so they need a quiet machine.

use crate::scenes::{self, SCENES};
use crate::table::{Row, Table, grouped};
use redislock_testkit::{Client, Server, Version, cmd};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const SIZES: [usize; 3] = [1_000, 10_000, 100_000];
const LONG: u64 = 86_400_000;

/// The tables measure several rows in parallel. These rows must not disturb each other.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

pub(crate) fn table() -> Table {
    let mut columns = vec!["bursts, N =".to_owned()];
    columns.extend(SIZES.map(grouped));

    let rows = vec![
        row("burst of N waits, worst generated scene: server time per wait", worst_scene_cost),
        row("burst of N waits, worst generated scene: longest stall", worst_scene_stall),
        row("burst of N waits by one owner: server time per wait", standby),
        row("burst of N timeouts: longest stall", timeouts),
        row("burst of N readers that are granted: longest stall", readers),
        row("burst of N expiries with hand-offs: longest stall", hand_offs),
        row("burst of N waits whose mailbox expires: longest stall", expired_mailbox),
    ];
    Table { columns, rows }
}

fn row(name: &'static str, measure: fn(usize) -> String) -> Row {
    let measure = move || {
        let _alone = ONE_AT_A_TIME.lock().expect("no row has failed");
        SIZES.map(measure).to_vec()
    };

    Row { name, measure: Box::new(measure) }
}

/// A server, and one connection that sends requests with a mailbox and reads that mailbox.
struct Load {
    server: Server,
    client: Client,
    mailbox: String,
    cursor: i64,
}

impl Load {
    fn start() -> Self {
        let server = Server::builder(Version::first()).module_args(["max-waiters", "1000000"]).start();
        let mut client = server.connect();
        client.set_patience(Duration::from_secs(300));

        let mailbox = cmd!(client, "LOCK.NEXT", "NEW", 0).array()[0].text().to_owned();
        Self { server, client, mailbox, cursor: 0 }
    }

    /// Sends so many commands in short pipelines. Each pipeline also reads the mailbox, which keeps it alive.
    fn send(&mut self, count: usize, command: impl Fn(usize) -> String) {
        const PIPELINE: usize = 50;

        for first in (0..count).step_by(PIPELINE) {
            let commands: Vec<_> =
                (first..count.min(first + PIPELINE)).map(|n| command(n) + "\r\n").collect();
            self.client.send_raw(commands.concat().as_bytes());

            for command in &commands {
                // A generated wait may close a cycle, or ask for a key that its owner holds or waits for.
                let reply = self.client.read();
                let is_expected = !reply.is_error()
                    || ["DEADLOCK", "HELD", "ERR this owner waits"]
                        .iter()
                        .any(|start| reply.error().starts_with(start));
                assert!(is_expected, "{command}: {reply:?}");
            }
            self.read(&[]);
        }
    }

    fn queue(&mut self, count: usize, request: impl Fn(usize) -> String) {
        let mailbox = self.mailbox.clone();
        self.send(count, |index| format!("{} VIA {mailbox} {}", request(index), index + 1));
    }

    /// Returns how many outcomes it has read.
    fn read(&mut self, options: &[&str]) -> usize {
        let cursor = self.cursor.to_string();
        let reply = self.client.cmd(&[&["LOCK.NEXT", &self.mailbox, &cursor], options].concat());

        self.cursor = reply.array()[1].int();
        reply.array()[2].array().len()
    }

    fn read_until(&mut self, outcomes: usize) {
        while usize::try_from(self.cursor).expect("a count") < outcomes {
            self.read(&["WAIT", "0"]);
        }
    }

    fn server_time(&mut self) -> Duration {
        let info = cmd!(self.client, "INFO", "cpu");
        let seconds = |field: &str| -> f64 {
            let value = info.text().lines().find_map(|line| line.strip_prefix(field));
            value.expect("the field").parse().expect("seconds")
        };

        Duration::from_secs_f64(seconds("used_cpu_sys:") + seconds("used_cpu_user:"))
    }

    /// Waits until the deferred searches are over. While they run, they take several percent of the server's time.
    fn wait_until_idle(&mut self) {
        loop {
            let before = self.server_time();
            thread::sleep(Duration::from_millis(100));

            if self.read(&[]) == 0 && self.server_time().saturating_sub(before) < Duration::from_millis(1) {
                return;
            }
        }
    }

    /// The server's processor time for each of these waits, with all searches that follow them.
    fn cost_per_wait(&mut self, count: usize, request: impl Fn(usize) -> String) -> Duration {
        let before = self.server_time();
        self.queue(count, request);
        self.wait_until_idle();

        self.server_time().saturating_sub(before) / u32::try_from(count).expect("a count")
    }

    /// The longest time for which another client waits for the reply to a PING during `burst`.
    fn longest_stall(&mut self, burst: impl FnOnce(&mut Self)) -> Duration {
        let mut other = self.server.connect();
        other.set_patience(Duration::from_secs(300));
        let is_over = AtomicBool::new(false);

        thread::scope(|scope| {
            let probe = scope.spawn(|| {
                let mut longest = Duration::ZERO;

                while !is_over.load(Ordering::Relaxed) {
                    let start = Instant::now();
                    cmd!(other, "PING");
                    longest = longest.max(start.elapsed());
                    thread::sleep(Duration::from_micros(200));
                }
                longest
            });

            burst(self);
            is_over.store(true, Ordering::Relaxed);
            probe.join().expect("the server has answered")
        })
    }
}

fn micros(time: Duration) -> String {
    format!("{} µs", grouped(time.as_micros()))
}

fn millis(time: Duration) -> String {
    format!("{} ms", grouped(time.as_micros().div_ceil(1_000)))
}

/// The highest result of all scenes. Those with 100,000 waits would take many minutes.
fn worst_scene(waits: usize, measure: fn(&mut Load, &[String]) -> Duration) -> Option<Duration> {
    let seeds = (0..SCENES).filter(|_| waits <= 10_000);

    let results = seeds.map(|seed| {
        let scene = scenes::generate(seed, waits);
        let mut load = Load::start();

        load.send(scene.holds.len(), |n| scene.holds[n].clone());
        measure(&mut load, &scene.waits)
    });
    results.max()
}

fn worst_scene_cost(waits: usize) -> String {
    let cost = worst_scene(waits, |load, waits| load.cost_per_wait(waits.len(), |n| waits[n].clone()));

    cost.map(micros).unwrap_or_default()
}

fn worst_scene_stall(waits: usize) -> String {
    let stall = worst_scene(waits, |load, waits| {
        load.longest_stall(|load| {
            load.queue(waits.len(), |n| waits[n].clone());

            // The probe's PINGs keep the server from being idle, so the deferred searches get a fixed time.
            for _ in 0..waits.len() / 300 {
                thread::sleep(Duration::from_millis(100));
                load.read(&[]);
            }
        })
    });

    stall.map(millis).unwrap_or_default()
}

/// A standby node waits for the key of every partition.
fn standby(keys: usize) -> String {
    let mut load = Load::start();
    load.send(keys, |n| format!("LOCK.ACQUIRE k{n} active {LONG}"));

    micros(load.cost_per_wait(keys, |n| format!("LOCK.ACQUIRE k{n} standby {LONG} WAIT 0")))
}

/// The milliseconds until one point in time, which is late enough to send so many commands before it.
fn countdown(commands: usize) -> impl Fn() -> u128 {
    let end = Instant::now() + Duration::from_micros(200_000 + 30 * commands as u64);

    move || end.checked_duration_since(Instant::now()).expect("the machine is too slow").as_millis() + 1
}

fn timeouts(waiters: usize) -> String {
    let mut load = Load::start();
    cmd!(load.client, "LOCK.ACQUIRE", "k", "A", LONG).int();

    let time_left = countdown(waiters);
    load.queue(waiters, |n| format!("LOCK.ACQUIRE k w{n} {LONG} WAIT {}", time_left()));

    millis(load.longest_stall(|load| load.read_until(waiters)))
}

fn readers(readers: usize) -> String {
    let mut load = Load::start();
    cmd!(load.client, "LOCK.ACQUIRE", "k", "A", LONG).int();
    load.queue(readers, |n| format!("LOCK.ACQUIRE k r{n} {LONG} SHARED WAIT 0"));

    millis(load.longest_stall(|load| {
        cmd!(load.client, "LOCK.RELEASE", "k", "A").int();
        load.read_until(readers);
    }))
}

fn hand_offs(keys: usize) -> String {
    let mut load = Load::start();

    let time_left = countdown(2 * keys);
    load.send(keys, |n| format!("LOCK.ACQUIRE k{n} A {}", time_left()));
    load.queue(keys, |n| format!("LOCK.ACQUIRE k{n} w{n} {LONG} WAIT 0"));

    millis(load.longest_stall(|load| load.read_until(keys)))
}

fn expired_mailbox(keys: usize) -> String {
    let mut load = Load::start();
    load.send(keys, |n| format!("LOCK.ACQUIRE k{n} A {LONG}"));
    load.queue(keys, |n| format!("LOCK.ACQUIRE k{n} w{n} {LONG} WAIT 0"));

    millis(load.longest_stall(|load| {
        while load.client.info("lock_waiters").as_deref() != Some("0") {
            thread::sleep(Duration::from_millis(10));
        }
    }))
}
