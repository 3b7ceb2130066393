//! A server whose instructions are counted, and what one command adds to them.

use redislock_testkit::{Client, Server, Version, cmd};
use std::time::Duration;

const REPETITIONS: usize = 5;
/// A server under callgrind is slow.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A server under callgrind.
pub(crate) struct Meter {
    server: Server,
    /// A connection that never waits.
    control: Client,
}

impl Meter {
    pub(crate) fn start() -> Self {
        // One tick a second, so that the server's work of each tick is seldom among what is counted.
        let server = Server::builder(Version::first())
            .callgrind()
            .config("maxclients", 15_000)
            .config("hz", 1)
            .config("dynamic-hz", "no")
            .start();

        let mut control = server.connect();
        control.set_patience(TIMEOUT);
        Self { server, control }
    }

    pub(crate) fn connect(&self) -> Client {
        let mut client = self.server.connect();
        client.set_patience(TIMEOUT);

        // The server has accepted it now, and reads what it sends next in the same event-loop iteration as what others send.
        cmd!(client, "PING");
        client
    }

    /// Sends a command, which must succeed.
    pub(crate) fn run(&mut self, command: &str) {
        let words: Vec<_> = command.split(' ').collect();
        let reply = self.control.cmd(&words);

        assert!(!reply.is_error() && !reply.is_nil(), "{command}: {reply:?}");
    }

    /// Waits until the server has read all that was sent to it before, on any connection.
    pub(crate) fn settle(&mut self) {
        cmd!(self.control, "PING");
    }

    pub(crate) fn blocked_clients(&mut self) -> usize {
        self.control.info("blocked_clients").and_then(|count| count.parse().ok()).expect("a count")
    }

    /// How many instructions `act` costs beyond as many PINGs as it has requests. `prepare` is not counted; what it
    /// returns is for `act`. What `act` returns is dropped when the count has been read, so that the end of a
    /// connection is not counted.
    pub(crate) fn cost<T, U>(
        &mut self,
        requests: u64,
        prepare: impl FnMut(&mut Self, usize) -> T,
        act: impl FnMut(&mut Self, T) -> U,
    ) -> u64 {
        self.server.count_instructions();

        let nothing = self.repeat(|_, _| (), |_, ()| ());
        let ping = self.repeat(|_, _| (), |meter, ()| meter.settle()) - nothing;
        self.repeat(prepare, act).saturating_sub(nothing + requests * ping)
    }

    fn repeat<T, U>(
        &mut self,
        mut prepare: impl FnMut(&mut Self, usize) -> T,
        mut act: impl FnMut(&mut Self, T) -> U,
    ) -> u64 {
        let mut counts = Vec::new();

        for repetition in 0..REPETITIONS {
            let prepared = prepare(self, repetition);
            self.settle();

            let before = self.server.instructions();
            let result = act(self, prepared);
            counts.push(self.server.instructions() - before);

            drop(result);
            self.settle();
        }

        // Once a second the server looks after itself, which is in some of the counts, but not in three of four.
        counts.sort_unstable();
        counts[REPETITIONS / 4]
    }
}
