//! The stories that the core is tested with, played on real servers.
//!
//! They are read from `crates/core/stories` (`crates/core/src/engine/tests/story.rs` says how a
//! story is written), so that one text drives both. Time passes by itself on a real server: a millisecond of a story
//! is a minute here, and stories in which the clock is moved stay with the core, as do those that speak of what only
//! it can see. A limit is shown of a lock as a whole, not of each holder.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::support::TIMEOUT;
use crate::support::stream::{self, Command, Stream};
use redislock_testkit::{
    Client, LockInfo, Reply, Server, Version, cmd, eventually, on_every_server, waiters,
};

/// The steps that a real server can play beside requests.
const STEPS: [&str; 13] = [
    "look", "stream", "bound", "break", "del", "set", "rename", "flush", "swap", "close", "gone", "unblock",
    "retire",
];

/// Every story of a file that a real server can play, with its name.
fn stories(file: &str) -> Vec<(String, String)> {
    let path = format!("{}/crates/core/stories/{file}.txt", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));

    let stories = text.split("\n== ").skip(1).filter_map(|story| story.split_once('\n'));
    let mut stories: Vec<_> = stories.map(|(name, story)| (name.to_owned(), story.to_owned())).collect();

    stories.retain(|(_, story)| lines(story).all(|(step, _)| is_fit(&step)));
    stories
}

/// The steps of a story, each with what comes of it.
fn lines(story: &str) -> impl Iterator<Item = (Vec<&str>, &str)> {
    let lines = story.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| {
        let (step, outcome) = line.split_once("->").unwrap_or((line, ""));
        (step.split_whitespace().collect(), outcome.trim())
    })
}

fn is_fit(step: &[&str]) -> bool {
    let is_request = step[0].chars().all(char::is_uppercase);
    // A connection that waits can't do anything else; and a token of one's own choice has no place among the others.
    let busy = step.contains(&"session") && step.contains(&"wait");
    // To the server 0 says that a wait has no end.
    let over = step.windows(2).any(|pair| pair == ["wait", "0"]);
    // A command reaches keys of one database.
    let apart = |keys: &str| {
        keys.split(',').any(|key| parse(key).0 != parse(keys.split(',').next().unwrap_or(key)).0)
    };
    if is_request {
        !busy && !over && step[1] != "fence" && !apart(step[2])
    } else {
        STEPS.contains(&step[0])
    }
}

struct Waiter {
    owner: String,
    id: i64,
    client: Client,
}

struct Stage {
    server: Server,
    control: Client,
    stream: Stream,
    sessions: BTreeMap<String, (i64, Client)>,
    waiting: Vec<Waiter>,
    /// Who waited, and was told. It stays connected.
    told: Vec<Client>,
    /// Every token seen, in its order: its place is its name.
    fences: Vec<i64>,
}

/// A database and a key of it.
fn parse(word: &str) -> (u32, &str) {
    let (db, name) = word.split_once(':').unwrap_or(("0", word));
    (db.parse().expect("a number of a database"), name)
}

/// The real milliseconds for one of a story. A whole story is played in less.
const SCALE: i64 = 60_000;

fn scaled(word: &str) -> String {
    (word.parse::<i64>().expect("a time") * SCALE).to_string()
}

impl Stage {
    fn new(version: Version) -> Self {
        let server = Server::builder(version).module_args(["max-ttl", "31536000000000"]).start();
        let (control, stream) = (server.connect(), Stream::of(&server));
        Self {
            server,
            control,
            stream,
            sessions: BTreeMap::new(),
            waiting: Vec::new(),
            told: Vec::new(),
            fences: Vec::new(),
        }
    }

    /// Plays a story, and compares what came of each step.
    fn check(&mut self, name: &str, story: &str) {
        (self.sessions, self.waiting, self.told, self.fences) = Default::default();
        let control = &mut self.control;
        let quiet = |control: &mut Client, field| control.info(field).as_deref() == Some("0");
        eventually(TIMEOUT, || quiet(control, "lock_waiters") && quiet(control, "lock_sessions"));
        // Not earlier: it would free the locks of the last story for waiters whose connections are about to close.
        control.run("FLUSHALL").assert_ok();
        self.stream.take();
        let (mut expected, mut actual) = (String::new(), String::new());
        for (step, outcome) in lines(story) {
            let outcome = comparable(&step, outcome);
            let got = self.play(&step, &outcome);
            expected += &format!("{:<50} -> {}\n", step.join(" "), outcome.join(", "));
            actual += &format!("{:<50} -> {}\n", step.join(" "), got.join(", "));
        }
        assert!(expected == actual, "{name}\nexpected:\n{expected}\nactual:\n{actual}");
    }

    fn play(&mut self, step: &[&str], expected: &[String]) -> Vec<String> {
        match *step {
            ["look", at] => return vec![self.look(at)],
            ["stream"] => {
                // As below, Redis 6.2 may be a few milliseconds late.
                let end = Instant::now() + TIMEOUT;
                let mut seen = Vec::new();
                loop {
                    seen.extend(self.stream.take().iter().filter_map(subject));
                    let told = records(seen.clone());
                    if told == expected || Instant::now() > end {
                        return told;
                    }
                }
            }
            ["bound"] => {
                // Redis 6.2 may run the module's timers a few milliseconds late, and they count the bindings anew.
                let end = Instant::now() + TIMEOUT;
                loop {
                    let bound = vec![self.server.info("lock_sessions")];
                    if bound == expected || Instant::now() > end {
                        return bound;
                    }
                }
            }
            _ => {}
        }
        let own =
            if step[0].chars().all(char::is_uppercase) { self.request(step) } else { self.happen(step) };
        let told = self.listen(expected);
        let told_fences = told.iter().filter_map(|(_, reply)| token(reply));
        let counts = step[0] == "break" || step.get(1) == Some(&"release");
        let mut fences: Vec<i64> =
            own.iter().filter(|_| !counts).filter_map(token).chain(told_fences).collect();
        fences.sort_unstable();
        let last = self.fences.last().copied().unwrap_or(0);
        self.fences.extend(fences.into_iter().filter(|fence| *fence > last));
        self.fences.dedup();
        let own = own.map(|reply| match reply {
            Reply::Simple(waits) => waits,
            Reply::Int(count) if matches!(step[0], "break") || step.get(1) == Some(&"release") => {
                count.to_string()
            }
            reply => self.describe(&reply),
        });
        let told = told.into_iter().map(|(owner, reply)| format!("{owner}: {}", self.describe(&reply)));
        let told: Vec<_> = told.collect();
        own.into_iter().chain(told).collect()
    }

    /// The own answer to a request, or that it waits.
    fn request(&mut self, step: &[&str]) -> Option<Reply> {
        let words = step[3..].iter();
        let mut options = Vec::new();
        let mut session = None;
        let mut words = words.copied();
        while let Some(word) = words.next() {
            match word {
                "session" => {
                    session = words.next();
                    options.push("SESSION".to_owned());
                }
                "wait" => {
                    let limit = words.next().expect("a limit");
                    options.extend([
                        "WAIT".to_owned(),
                        if limit == "ever" { "0".to_owned() } else { scaled(limit) },
                    ]);
                }
                "hold" | "limit" | "permits" => {
                    options.extend([word.to_owned(), words.next().expect("a number").to_owned()])
                }
                "holding" => {
                    let owners: Vec<_> =
                        words.next().expect("owners").split(',').map(str::to_owned).collect();
                    options.extend([word.to_owned(), owners.len().to_string()]);
                    options.extend(owners);
                }
                "shared" | "all" | "gt" => options.push(word.to_owned()),
                ttl => options.push(scaled(ttl)),
            }
        }
        let (db, _) = parse(step[2].split(',').next().expect("a key"));
        let keys: Vec<String> = step[2].split(',').map(|key| parse(key).1.to_owned()).collect();
        let command = match keys.len() {
            1 => vec![format!("LOCK.{}", step[1])],
            count => vec![format!("LOCK.M{}", step[1]), count.to_string()],
        };
        let request = [command, keys, vec![step[0].to_owned()], options].concat();
        let reply = match session {
            Some(number) => {
                let server = &self.server;
                let (_, client) = self.sessions.entry(number.to_owned()).or_insert_with(|| {
                    let mut client = server.connect();
                    (client.client_id(), client)
                });
                cmd!(client, "SELECT", db).assert_ok();
                client.cmd(&request)
            }
            None => self.request_or_wait(step[0], db, &request),
        };
        Some(reply)
    }

    fn request_or_wait(&mut self, owner: &str, db: u32, request: &[String]) -> Reply {
        let mut client = self.server.connect();
        cmd!(client, "SELECT", db).assert_ok();
        let id = client.client_id();
        client.send(request);
        let end = Instant::now() + TIMEOUT;
        while Instant::now() < end {
            if let Some(reply) = client.read_timeout(Duration::from_micros(300)) {
                return reply;
            }
            if cmd!(self.control, "CLIENT", "LIST", "ID", id).text().contains(" flags=b") {
                self.waiting.push(Waiter { owner: owner.to_owned(), id, client });
                return Reply::Simple("waits".to_owned());
            }
        }
        panic!("neither answered nor blocked: {request:?}");
    }

    /// Something that is not a request of an owner.
    fn happen(&mut self, step: &[&str]) -> Option<Reply> {
        let at = step.get(1).copied().unwrap_or_default();
        let (db, name) = parse(at.split(' ').next().unwrap_or_default());
        match step[0] {
            "close" => {
                let (id, client) = self.sessions.remove(at)?;
                client.close();
                self.until_gone(id);
                return None;
            }
            "gone" => {
                let index = self.waiting.iter().position(|waiter| waiter.owner == at).expect("it waits");
                let Waiter { id, client, .. } = self.waiting.remove(index);
                client.close();
                self.until_gone(id);
                return None;
            }
            "unblock" => {
                let id = self.waiting.iter().find(|waiter| waiter.owner == at).expect("it waits").id;
                assert_eq!(cmd!(self.control, "CLIENT", "UNBLOCK", id, "ERROR").int(), 1);
                return None;
            }
            _ => {}
        }
        cmd!(self.control, "SELECT", db).assert_ok();
        let reply = match *step {
            ["break", _, ref words @ ..] => {
                let mut words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
                if let Some(number) = words.get_mut(1) {
                    let index: usize = number.parse().expect("a number");
                    *number = self.fences.get(index - 1).copied().unwrap_or(1).to_string();
                }
                let command = vec!["LOCK.BREAK".to_owned(), name.to_owned()];
                Some(self.control.cmd(&[command, words].concat()))
            }
            ["rename", _, to] if parse(to).0 != db => {
                assert_eq!(cmd!(self.control, "MOVE", name, parse(to).0).int(), 1);
                None
            }
            ["del", _] => self.quietly(&["DEL", name]),
            ["set", _] => self.quietly(&["SET", name, "data"]),
            ["rename", _, to] => self.quietly(&["RENAME", name, parse(to).1]),
            ["retire", value] => self.quietly(&["CONFIG", "SET", "lock.retire", value]),
            ["flush"] => self.quietly(&["FLUSHALL"]),
            ["swap"] => self.quietly(&["SWAPDB", "0", "1"]),
            _ => panic!("no such step: {step:?}"),
        };
        self.control.run("SELECT 0").assert_ok();
        reply
    }

    fn quietly(&mut self, words: &[&str]) -> Option<Reply> {
        let reply = self.control.cmd(words);
        assert!(!reply.is_error(), "{words:?}: {reply:?}");
        None
    }

    fn until_gone(&mut self, id: i64) {
        eventually(TIMEOUT, || cmd!(self.control, "CLIENT", "LIST", "ID", id).text().is_empty());

        // On early patch releases the module polls for closed connections. Its timer runs right after this PING.
        if self.server.version().release() <= (7, 0) {
            std::thread::sleep(Duration::from_millis(10));
            self.control.run("PING").text();
        }
    }

    /// What waiters are told, those first who are expected to be.
    fn listen(&mut self, expected: &[String]) -> Vec<(String, Reply)> {
        let mut told = Vec::new();
        for owner in expected.iter().filter_map(|item| Some(item.split_once(": ")?.0)) {
            let end = Instant::now() + TIMEOUT;
            while !self.hear(|waiter| waiter.owner == owner, &mut told) {
                if Instant::now() > end {
                    break;
                }
            }
        }
        // Whoever was told at all has been by the time of this answer.
        self.control.run("PING").text();
        while self.hear(|_| true, &mut told) {}
        told
    }

    fn hear(&mut self, whom: impl Fn(&Waiter) -> bool, told: &mut Vec<(String, Reply)>) -> bool {
        for index in 0..self.waiting.len() {
            let waiter = &mut self.waiting[index];
            if whom(waiter)
                && let Some(reply) = waiter.client.read_timeout(Duration::from_micros(200))
            {
                let Waiter { owner, client, .. } = self.waiting.remove(index);
                told.push((owner, reply));
                self.told.push(client);
                return true;
            }
        }
        false
    }

    fn describe(&self, reply: &Reply) -> String {
        let fence = |fence: i64| match self.fences.iter().position(|seen| *seen == fence) {
            Some(place) => format!("#{}", place + 1),
            None => format!("a token below the last one, {fence}"),
        };
        match reply {
            Reply::Nil => "null".to_owned(),
            Reply::Int(number) => fence(*number),
            Reply::Array(pair) => match (pair[0].int(), pair[1].int()) {
                (1, number) => fence(number),
                (holds, number) => format!("x{holds} {}", fence(number)),
            },
            Reply::Error(text) => match text.split(' ').collect::<Vec<_>>()[..] {
                ["HELD", number, ..] => format!("HELD {}", fence(number.parse().expect("a token"))),
                ["DEADLOCK", ..] => {
                    let mut owners: Vec<&str> = text.split('\'').skip(1).step_by(2).collect();
                    owners.pop();
                    format!("DEADLOCK {}", owners.join(" "))
                }
                ["ERR", "HOLD", .., "has", count, "holds"] => format!("HOLD x{count}"),
                ["ERR", "HOLD", .., "shared"] => "NOTUPGRADED".to_owned(),
                ["ERR", "PERMITS", _, _, _, _, _, "has", count, ..] => {
                    format!("PERMITS {}", count.trim_end_matches(','))
                }
                ["ERR", "hold", "count", ..] => "HOLDSFULL".to_owned(),
                ["ERR", "this", "owner", "waits", ..] => "WAITS".to_owned(),
                [code, ..] => code.to_owned(),
                [] => String::new(),
            },
            other => format!("{other:?}"),
        }
    }

    fn look(&mut self, at: &str) -> String {
        let (db, name) = parse(at);
        cmd!(self.control, "SELECT", db).assert_ok();
        let reply = cmd!(self.control, "LOCK.INFO", name);
        let queue = if reply.is_error() { Vec::new() } else { waiters(&mut self.control, name) };
        self.control.run("SELECT 0").assert_ok();
        if reply.is_error() {
            return "data".to_owned();
        }
        let info = LockInfo::read(&reply);
        let mode =
            if info.as_ref().is_some_and(|info| info.mode == "exclusive") { "alone" } else { "shared" };
        let held = info.iter().flat_map(|info| &info.holders).enumerate().map(|(index, holder)| {
            let permits = reply.field("holders").array()[index].get("permits");
            let permits = permits.map_or(String::new(), |permits| format!(" permits {}", permits.int()));
            let owner = String::from_utf8_lossy(&holder.owner);
            let left = (holder.ttl + SCALE - 1) / SCALE;
            let bound = if holder.session { " bound" } else { "" };
            format!(
                "{owner} {mode}{permits} x{} {} for {left}{bound}",
                holder.holds,
                self.describe(&Reply::Int(holder.fence))
            )
        });
        let held: Vec<_> = held.collect();
        let held = if held.is_empty() { "free".to_owned() } else { held.join(" + ") };
        queue.into_iter().fold(held, |all, owner| format!("{all} | {owner}"))
    }
}

/// The token in an answer.
fn token(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Int(fence) => Some(*fence),
        Reply::Array(pair) => Some(pair[1].int()),
        _ => None,
    }
}

/// What a step comes to, as far as a real server shows it.
fn comparable(step: &[&str], outcome: &str) -> Vec<String> {
    let items = outcome.split(", ").filter(|item| !item.is_empty());
    match step[0] {
        // Whose record it is, and of which key.
        "stream" => {
            let item = |item: &str| match item.split(' ').collect::<Vec<_>>()[..] {
                [key, owner, event] => (key.to_owned(), owner.to_owned(), event_of(event)),
                _ => panic!("no event: {item}"),
            };
            records(items.map(item).collect())
        }
        "look" => vec![without_limits(outcome)],
        _ => items.map(str::to_owned).collect(),
    }
}

fn without_limits(look: &str) -> String {
    let words = look.split(' ').map(|word| if word.starts_with("shared/") { "shared" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// What a record may say of a holder.
#[derive(Clone, Copy, PartialEq)]
enum Said {
    /// It may be gone.
    Ended,
    /// It may be new.
    Granted,
    Changed,
}

fn event_of(event: &str) -> Said {
    match event {
        "released" | "expired" | "revoked" | "closed" => Said::Ended,
        "granted" => Said::Granted,
        _ => Said::Changed,
    }
}

/// Which key a record is about, which holder, and what it says.
fn subject(command: &Command) -> Option<(String, String, Said)> {
    let told = stream::told(command);
    let (key, rest) = told.split_once(": ").filter(|_| command[0].starts_with(b"LOCK."))?;
    let said = if rest.ends_with(" gone") { Said::Ended } else { Said::Granted };
    Some((key.to_owned(), rest.split(' ').next()?.to_owned(), said))
}

/// The records, key by key. Leases that ended right before a grant are left out, since one record may say both.
fn records(mut subjects: Vec<(String, String, Said)>) -> Vec<String> {
    subjects.sort_by(|one, other| one.0.cmp(&other.0));
    let is_covered = |nth: usize| {
        let rest = subjects[nth..].iter().take_while(|(key, ..)| *key == subjects[nth].0);
        let next = rest.map(|(.., said)| *said).find(|said| *said != Said::Ended);
        subjects[nth].2 == Said::Ended && next == Some(Said::Granted)
    };
    let kept = (0..subjects.len()).filter(|nth| !is_covered(*nth));
    kept.map(|nth| format!("{} {}", subjects[nth].0, subjects[nth].1)).collect()
}

fn play(version: Version, file: &str, least: usize) {
    let mut stories = stories(file);
    stories.retain(|(_, story)| {
        version.has_client_unblock() || lines(story).all(|(step, _)| step[0] != "unblock")
    });
    assert!(stories.len() >= least, "{} stories of {file} only", stories.len());
    let mut stage = Stage::new(version);
    for (name, story) in stories {
        stage.check(&name, &story);
    }
}

#[test]
fn stories_of_holding() {
    on_every_server(|version| {
        play(version, "holding", 10);
    });
}

#[test]
fn stories_of_waiting() {
    on_every_server(|version| {
        play(version, "waiting", 10);
    });
}

#[test]
fn stories_of_sharing() {
    on_every_server(|version| {
        play(version, "sharing", 10);
    });
}

#[test]
fn stories_of_permits() {
    on_every_server(|version| {
        play(version, "permits", 9);
    });
}

#[test]
fn stories_of_retiring() {
    on_every_server(|version| {
        // Redis 6.2 has no CONFIG SET for modules.
        if version.is_redis_6() {
            let server = Server::builder(version).module_args(["retire", "yes"]).start();
            assert_eq!(server.connect().run("LOCK.ACQUIRE k A 1000").error_code(), "RETIRED");
        } else {
            play(version, "retiring", 3);
        }
    });
}

#[test]
fn stories_of_several_keys() {
    on_every_server(|version| {
        play(version, "several", 8);
    });
}

#[test]
fn stories_of_sessions() {
    on_every_server(|version| {
        play(version, "sessions", 4);
    });
}

#[test]
fn stories_of_events() {
    on_every_server(|version| {
        play(version, "events", 4);
    });
}
