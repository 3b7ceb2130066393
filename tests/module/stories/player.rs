//! Plays stories on a real server.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use redislock_testkit::{Client, Reply, Server, Version, cmd, eventually, waiters};

use super::notation::Tokens;
use super::records::{Record, summarize};
use super::script::{Key, Request, Step, Story};
use crate::support::TIMEOUT;
use crate::support::stream::Stream;

struct Connection {
    id: i64,
    client: Client,
}

impl Connection {
    fn open(server: &Server) -> Self {
        let mut client = server.connect();
        Self { id: client.client_id(), client }
    }
}

struct Waiter {
    owner: String,
    connection: Connection,
}

/// The reply that ends a wait.
struct Completion {
    owner: String,
    reply: Reply,
}

/// The immediate result of a step.
enum Response {
    Reply(Reply),
    Waits,
    /// The step is an event whose reply the story does not show.
    Nothing,
}

pub(super) struct Player {
    server: Server,
    control: Client,
    stream: Stream,
    /// The connections of sessions, by their names in the story.
    sessions: BTreeMap<String, Connection>,
    waiters: Vec<Waiter>,
    /// The connections of completed waits. They stay open, because a disconnect could undo a hand-off.
    completed: Vec<Connection>,
    tokens: Tokens,
}

impl Player {
    pub(super) fn new(version: Version) -> Self {
        let server = Server::builder(version).module_args(["max-ttl", "31536000000000"]).start();

        Self {
            control: server.connect(),
            stream: Stream::of(&server),
            sessions: BTreeMap::new(),
            waiters: Vec::new(),
            completed: Vec::new(),
            tokens: Tokens::default(),
            server,
        }
    }

    /// Plays a story, and compares the result of each step.
    pub(super) fn check(&mut self, story: &Story) {
        self.reset();

        let mut expected_text = String::new();
        let mut actual_text = String::new();

        for step in story.steps() {
            let expected = expected_results(&step);
            let actual = self.play(&step, &expected);

            let action = step.words.join(" ");
            expected_text += &format!("{action:<50} -> {}\n", expected.join(", "));
            actual_text += &format!("{action:<50} -> {}\n", actual.join(", "));
        }

        assert!(
            expected_text == actual_text,
            "{}\nexpected:\n{expected_text}\nactual:\n{actual_text}",
            story.name
        );
    }

    /// Removes all that the last story has left.
    fn reset(&mut self) {
        self.sessions.clear();
        self.waiters.clear();
        self.completed.clear();
        self.tokens = Tokens::default();

        let mut is_zero = |field| self.control.info(field).as_deref() == Some("0");
        eventually(TIMEOUT, || is_zero("lock_waiters") && is_zero("lock_sessions"));

        // Not earlier: it would free the locks of the last story for waiters whose connections are about to close.
        self.control.run("FLUSHALL").assert_ok();
        self.stream.take();
    }

    /// Returns the results of a step. `expected` only says what is worth waiting for.
    fn play(&mut self, step: &Step<'_>, expected: &[String]) -> Vec<String> {
        match step.words[..] {
            ["look", key] => vec![self.describe_lock(Key::parse(key))],
            ["stream"] => self.replicated_records(expected),
            ["bound"] => poll_for(expected, || vec![self.server.info("lock_sessions")]),
            _ => self.play_change(step, expected),
        }
    }

    /// Plays a request or an event. Returns its own reply, and then those that waiters get because of it.
    fn play_change(&mut self, step: &Step<'_>, expected: &[String]) -> Vec<String> {
        let response = if step.is_request() {
            self.send_request(&Request::parse(&step.words))
        } else {
            self.apply_event(&step.words)
        };
        let completions = self.completions(expected);

        let reply_with_token = match &response {
            Response::Reply(reply) if !step.returns_count() => Some(reply),
            _ => None,
        };
        self.tokens.learn(completions.iter().map(|completion| &completion.reply).chain(reply_with_token));

        let mut results = Vec::new();
        match response {
            Response::Reply(Reply::Int(count)) if step.returns_count() => results.push(count.to_string()),
            Response::Reply(reply) => results.push(self.tokens.describe(&reply)),
            Response::Waits => results.push("waits".to_owned()),
            Response::Nothing => {}
        }

        for Completion { owner, reply } in completions {
            results.push(format!("{owner}: {}", self.tokens.describe(&reply)));
        }

        results
    }

    fn send_request(&mut self, request: &Request<'_>) -> Response {
        let Some(name) = request.session else { return self.send_on_new_connection(request) };
        let session = self.sessions.entry(name.to_owned()).or_insert_with(|| Connection::open(&self.server));

        cmd!(session.client, "SELECT", request.db).assert_ok();
        Response::Reply(session.client.cmd(&request.command))
    }

    /// Sends a request, and waits until it has a reply or blocks.
    fn send_on_new_connection(&mut self, request: &Request<'_>) -> Response {
        let mut connection = Connection::open(&self.server);
        cmd!(connection.client, "SELECT", request.db).assert_ok();
        connection.client.send(&request.command);

        let end = Instant::now() + TIMEOUT;
        while Instant::now() < end {
            if let Some(reply) = connection.client.read_timeout(Duration::from_micros(300)) {
                return Response::Reply(reply);
            }

            if cmd!(self.control, "CLIENT", "LIST", "ID", connection.id).text().contains(" flags=b") {
                self.waiters.push(Waiter { owner: request.owner.to_owned(), connection });
                return Response::Waits;
            }
        }

        panic!("neither answered nor blocked: {:?}", request.command);
    }

    /// Plays a step that is not a request of an owner.
    fn apply_event(&mut self, words: &[&str]) -> Response {
        match *words {
            ["break", key, ref holder @ ..] => {
                return Response::Reply(self.break_lock(Key::parse(key), holder));
            }

            ["close", session] => self.close_session(session),
            ["gone", owner] => self.disconnect_waiter(owner),
            ["unblock", owner] => self.unblock(owner),

            ["del", key] => self.delete(Key::parse(key)),
            ["set", key] => self.overwrite(Key::parse(key)),
            ["rename", from, to] => self.rename(Key::parse(from), Key::parse(to)),
            ["retire", value] => self.expect_success(0, &["CONFIG", "SET", "lock.retire", value]),
            ["flush"] => self.expect_success(0, &["FLUSHALL"]),
            ["swap"] => self.expect_success(0, &["SWAPDB", "0", "1"]),
            _ => panic!("no such step: {words:?}"),
        }

        Response::Nothing
    }

    /// `holder` is empty, an owner, or an owner and the story's number of a token.
    fn break_lock(&mut self, key: Key<'_>, holder: &[&str]) -> Reply {
        assert!(holder.len() <= 2, "too many arguments for break: {holder:?}");

        let mut command = vec!["LOCK.BREAK", key.name];
        command.extend(holder.first());

        let token =
            holder.get(1).map(|number| self.tokens.real(number.parse().expect("a number")).to_string());
        command.extend(token.as_deref());

        self.in_database(key.db, |control| control.cmd(&command))
    }

    fn close_session(&mut self, name: &str) {
        if let Some(connection) = self.sessions.remove(name) {
            self.disconnect(connection);
        }
    }

    fn disconnect_waiter(&mut self, owner: &str) {
        let index = self.waiters.iter().position(|waiter| waiter.owner == owner).expect("it waits");
        let waiter = self.waiters.remove(index);

        self.disconnect(waiter.connection);
    }

    /// Closes a connection, and waits until the module knows that.
    fn disconnect(&mut self, Connection { id, client }: Connection) {
        client.close();
        eventually(TIMEOUT, || cmd!(self.control, "CLIENT", "LIST", "ID", id).text().is_empty());

        // On early patch releases the module polls for closed connections. Its timer runs right after this PING.
        if self.server.version().release() <= (7, 0) {
            thread::sleep(Duration::from_millis(10));
            self.control.run("PING").text();
        }
    }

    fn unblock(&mut self, owner: &str) {
        let waiter = self.waiters.iter().find(|waiter| waiter.owner == owner).expect("it waits");

        assert_eq!(cmd!(self.control, "CLIENT", "UNBLOCK", waiter.connection.id, "ERROR").int(), 1);
    }

    fn delete(&mut self, key: Key<'_>) {
        self.expect_success(key.db, &["DEL", key.name]);
    }

    fn overwrite(&mut self, key: Key<'_>) {
        self.expect_success(key.db, &["SET", key.name, "data"]);
    }

    fn rename(&mut self, from: Key<'_>, to: Key<'_>) {
        if from.db == to.db {
            self.expect_success(from.db, &["RENAME", from.name, to.name]);
        } else {
            let moved = self.in_database(from.db, |control| cmd!(control, "MOVE", from.name, to.db));
            assert_eq!(moved.int(), 1);
        }
    }

    fn expect_success(&mut self, db: u32, command: &[&str]) {
        let reply = self.in_database(db, |control| control.cmd(command));

        assert!(!reply.is_error(), "{command:?}: {reply:?}");
    }

    fn in_database<T>(&mut self, db: u32, run: impl FnOnce(&mut Client) -> T) -> T {
        cmd!(self.control, "SELECT", db).assert_ok();
        let result = run(&mut self.control);
        self.control.run("SELECT 0").assert_ok();

        result
    }

    /// Collects the replies to waiters: first the expected ones, in the story's order, and then any others.
    fn completions(&mut self, expected: &[String]) -> Vec<Completion> {
        let mut completions = Vec::new();

        for (owner, _reply) in expected.iter().filter_map(|result| result.split_once(": ")) {
            completions.extend(self.await_completion(owner));
        }

        // The server has sent any unexpected reply by the time of this one.
        self.control.run("PING").text();
        while let Some(completion) = self.poll_completion(|_| true) {
            completions.push(completion);
        }

        completions
    }

    fn await_completion(&mut self, owner: &str) -> Option<Completion> {
        let end = Instant::now() + TIMEOUT;

        loop {
            let completion = self.poll_completion(|waiter| waiter.owner == owner);
            if completion.is_some() || Instant::now() > end {
                return completion;
            }
        }
    }

    /// Returns the reply of the first selected waiter that has one.
    fn poll_completion(&mut self, is_selected: impl Fn(&Waiter) -> bool) -> Option<Completion> {
        for (index, waiter) in self.waiters.iter_mut().enumerate() {
            if is_selected(waiter)
                && let Some(reply) = waiter.connection.client.read_timeout(Duration::from_micros(200))
            {
                let Waiter { owner, connection } = self.waiters.remove(index);
                self.completed.push(connection);
                return Some(Completion { owner, reply });
            }
        }

        None
    }

    /// Describes the holders of a key, and then its waiters.
    fn describe_lock(&mut self, key: Key<'_>) -> String {
        let info = self.in_database(key.db, |control| cmd!(control, "LOCK.INFO", key.name));
        if info.is_error() {
            return "data".to_owned();
        }

        let mut parts = vec![self.tokens.describe_holders(&info)];
        parts.extend(self.in_database(key.db, |control| waiters(control, key.name)));
        parts.join(" | ")
    }

    /// The records since the last such step.
    fn replicated_records(&mut self, expected: &[String]) -> Vec<String> {
        let mut records = Vec::new();

        poll_for(expected, || {
            records.extend(self.stream.take().iter().filter_map(Record::from_command));
            summarize(&records)
        })
    }
}

/// Polls until the result is as expected, and returns the last one. Redis 6.2 may run the module's timers a few
/// milliseconds late, and they replicate records and recount the sessions.
fn poll_for(expected: &[String], mut poll: impl FnMut() -> Vec<String>) -> Vec<String> {
    let end = Instant::now() + TIMEOUT;

    loop {
        let actual = poll();
        if actual == expected || Instant::now() > end {
            return actual;
        }
    }
}

/// The expected results of a step, without the details that a real server does not show.
fn expected_results(step: &Step<'_>) -> Vec<String> {
    let results = step.expected.split(", ").filter(|result| !result.is_empty());

    match step.words[0] {
        "stream" => summarize(&results.map(Record::from_story).collect::<Vec<_>>()),
        "look" => vec![without_limits(step.expected)],
        _ => results.map(str::to_owned).collect(),
    }
}

/// Turns `shared/3` into `shared`. LOCK.INFO shows the limit of the whole lock, not that of each holder.
fn without_limits(lock: &str) -> String {
    let words = lock.split(' ').map(|word| if word.starts_with("shared/") { "shared" } else { word });
    words.collect::<Vec<_>>().join(" ")
}
