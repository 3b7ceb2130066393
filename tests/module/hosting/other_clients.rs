//! Clients that use no lock get the same from a server with the module as from one without it.

use super::ordinary_commands::{DATABASES, Generator};
use crate::group::{open, settled, with_replicas};
use crate::support::{SOON, at_once, number, say, send_and_let_run, send_at_once};
use redislock_testkit::{
    Client, Reply, Server, cmd, eventually, on_every_server, until_blocked, wait_in_sync,
};

const STEPS: usize = 1_200;

/// Sends the stream of one seed to a server, and keeps all that the server answers.
struct Run<'a> {
    server: &'a Server,
    generator: Generator,
    transcript: Vec<String>,
}

impl Run<'_> {
    fn transcript(server: &Server, seed: u64) -> Vec<String> {
        // After COPY with DB, these leave the connection in the wrong database if any module listens to keyspace events
        // (valkey-io/valkey#4024). They tell the module nothing that it could repair that with.
        let version = server.version();
        let copies_wrongly = version.is_valkey() && ((8, 1)..=(9, 1)).contains(&version.release());

        let mut run =
            Run { server, generator: Generator::new(seed, !copies_wrongly), transcript: Vec::new() };
        let mut clients = [(); 3].map(|()| run.connect());

        for _ in 0..STEPS {
            let index = run.generator.below(clients.len());
            run.step(&mut clients[index]);
        }

        run.transcript
    }

    fn step(&mut self, client: &mut Client) {
        let commands = match self.generator.below(100) {
            0..3 => return self.block(),
            3..5 => {
                self.send(client, &["WATCH s0".to_owned(), "MULTI".to_owned(), "DEL s0".to_owned()]);
                return std::mem::replace(client, self.connect()).close_hard();
            }
            5..10 => vec![self.generator.fill("WATCH %k")],
            10..30 => {
                let body = (0..6).map(|_| self.generator.command());
                ["MULTI".to_owned()].into_iter().chain(body).chain(["EXEC".to_owned()]).collect()
            }
            30..45 => vec![self.generator.script()],
            _ => (0..4).map(|_| self.generator.command()).collect(),
        };

        self.send(client, &commands);
    }

    /// Every other connection tracks its keys.
    fn connect(&mut self) -> Client {
        let mut client = self.server.connect();

        if self.generator.below(2) == 0 {
            client.hello(3);
            say(&mut client, "CLIENT TRACKING ON NOLOOP").ok();
        }

        client
    }

    fn send(&mut self, client: &mut Client, commands: &[String]) {
        for command in commands {
            client.send(&command.split(' ').collect::<Vec<_>>());
        }
        for command in commands {
            self.transcript.push(format!("{command}: {:?}", client.read()));
        }

        // An invalidation may follow the reply.
        say(client, "PING");
        self.transcript.extend(client.take_pushes().iter().map(|push| format!("{push:?}")));
    }

    /// A worker blocks in some database. It is served, unblocked or killed, or it disconnects.
    fn block(&mut self) {
        let [mut worker, mut producer] = [(); 2].map(|()| self.server.connect());
        let select = self.generator.fill("SELECT %d");
        let wait = self.generator.wait();
        let id = worker.client_id();

        at_once(&mut producer, &[select.as_str(), "DEL jobs"]);
        say(&mut worker, &select).ok();
        send_and_let_run(&mut worker, wait.blocks);
        until_blocked(self.server, 1);

        match self.generator.below(4) {
            0 => worker.close(),
            1 => assert_eq!(cmd!(producer, "CLIENT", "KILL", "ID", id).int(), 1),
            way => {
                let end = if way == 2 { wait.wakes.to_owned() } else { format!("CLIENT UNBLOCK {id}") };
                say(&mut producer, &end);
                self.transcript.push(format!("{}: {:?}", wait.blocks, worker.read()));
            }
        }

        until_blocked(self.server, 0);
    }
}

/// A digest of all keys and values, and of which keys have a TTL.
fn digest(server: &Server) -> Reply {
    say(&mut server.connect(), "DEBUG DIGEST")
}

#[test]
fn a_worker_that_is_blocked_in_another_database_disconnects() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut worker = server.connect();
        send_at_once(&mut worker, &["SELECT 1", "BLPOP jobs 0"]);
        until_blocked(&server, 1);

        worker.close();
        until_blocked(&server, 0);
    });
}

#[test]
fn the_log_warns_exactly_where_copy_changes_the_database() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        at_once(&mut client, &["LOCK.ACQUIRE k A 600000", "SET a 1", "COPY a b DB 3"]);

        let is_in_wrong_database = say(&mut client, "EXISTS b").int() == 1;
        assert_eq!(server.log().contains("COPY with DB"), is_in_wrong_database);
    });
}

/// A server that can't report them is asked about a few connections at a time.
#[test]
fn closed_sessions_are_found_among_many_open_ones() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut sessions: Vec<_> = (0..200).map(|_| server.connect()).collect();
        for (index, session) in sessions.iter_mut().enumerate() {
            cmd!(session, "LOCK.ACQUIRE", index, "A", 600_000, "SESSION").int();
        }

        let mut client = server.connect();
        for left in [199, 100, 0] {
            sessions.truncate(left);
            eventually(SOON, || number(&mut client, "lock_held") == left as i64);
        }
    });
}

/// With `replicas`, the replica has the module's command filter, and the primary has it now and then.
#[test]
fn ordinary_commands_give_the_same_replies_and_data() {
    on_every_server(|version| {
        let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
        let plain = Server::builder(version).without_module().start();
        let server = with_replicas(Server::builder(version), 1).start();
        let replica = with_replicas(Server::builder(version), 1).replica_of(&server).start();
        open(&server, &[&replica]);

        // With I/O threads, Valkey 9.1.0 aborts when it prefetches for a command that lacks its key, also without a module.
        if version.is_valkey() && version.is_production() {
            for each in [&plain, &server] {
                say(&mut each.connect(), "CONFIG SET prefetch-batch-max-size 0").ok();
            }
        }

        // Two of the locks have the names of keys in other databases.
        let mut holder = server.connect();
        settled(&mut holder, "LOCK.ACQUIRE lock A 600000 SESSION").int();
        cmd!(holder, "SELECT", DATABASES).ok();
        settled(&mut holder, "LOCK.MACQUIRE 2 s0 l0 A 600000").int();

        let expected = Run::transcript(&plain, seed);
        let found = Run::transcript(&server, seed);
        for (index, (found, wanted)) in found.iter().zip(&expected).enumerate() {
            assert_eq!(found, wanted, "seed {seed}, after {:#?}", &expected[index.saturating_sub(20)..index]);
        }
        assert_eq!(found.len(), expected.len());
        assert!(expected.iter().any(|line| line.contains("invalidate")));

        let releases = at_once(&mut holder, &["LOCK.MRELEASE 2 s0 l0 A", "SELECT 0", "LOCK.RELEASE lock A"]);
        assert_eq!((releases[0].ints(), releases[2].int()), (vec![0, 0], 0));

        wait_in_sync(&server, &replica);
        assert!(say(&mut holder, "DBSIZE").int() > 0);
        assert_eq!(digest(&server), digest(&plain), "seed {seed}");
        assert_eq!(digest(&replica), digest(&plain), "seed {seed}");
    });
}
