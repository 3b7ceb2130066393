//! Faults of a server, and what it has received meanwhile.

use redislock_testkit::{Reply, Server, until_blocked};

use super::{settings, wait_until};

/// How often the server has run this command, such as `lock.info`.
pub(crate) fn calls(server: &Server, command: &str) -> u64 {
    let statistics = server.connect().run("INFO commandstats").text().to_lowercase();
    let prefix = format!("cmdstat_{command}:calls=");
    let rest = statistics.lines().find_map(|line| line.strip_prefix(&prefix));

    rest.map_or(0, |rest| rest.split(',').next().unwrap().parse().unwrap())
}

/// Holds back all writes, as the first step of a planned failover does. Reads go on.
pub(crate) fn pause_writes(server: &Server) {
    server.connect().run("CLIENT PAUSE 600000 WRITE").assert_ok();
}

pub(crate) fn resume_writes(server: &Server) {
    server.connect().run("CLIENT UNPAUSE").assert_ok();
}

/// Waits for a paused write, and ends the pause as a planned failover does: the write neither runs nor gets a reply.
pub(crate) fn drop_paused_write(server: &Server) {
    until_blocked(server, 1);
    server.connect().run("CLIENT KILL TYPE normal").int();
    resume_writes(server);
}

/// Creates a user who may send all commands but LOCK.INFO, and returns its URL.
pub(crate) fn user_without_lock_info(server: &Server) -> String {
    server.connect().run("ACL SETUSER blind on >secret ~* +@all -lock.info").assert_ok();

    format!("redis://blind:secret@{}", server.addr())
}

/// A primary with the setting `replicas`, and its replica. Both keep their data in a restart.
pub(crate) struct Pair {
    pub(crate) primary: Server,
    _replica: Server,
}

impl Pair {
    /// Returns when the primary grants locks. Each later quarantine lasts for so many milliseconds.
    pub(crate) fn start(quarantine_time: u64) -> Self {
        let quarantine_time = quarantine_time.to_string();
        let member = || settings().module_args(["replicas", "1", "quarantine-time", &quarantine_time]).save();

        let primary = member().start();
        let replica = member().replica_of(&primary).start();

        let pair = Self { primary, _replica: replica };
        pair.end_quarantine();
        pair
    }

    /// Restarts the primary, and returns when its quarantine has begun.
    pub(crate) fn begin_quarantine(&self) {
        self.primary.terminate();
        self.primary.restart();

        wait_until("the quarantine begins", || {
            self.primary.info("lock_majority") == "1" && self.primary.info("lock_quarantine") != "0"
        });
    }

    /// The reply is NOREPLICAS until the quarantine has begun, so this repeats the command.
    pub(crate) fn end_quarantine(&self) {
        wait_until("the quarantine is ended", || {
            self.primary.connect().run("LOCK.QUARANTINE END") == Reply::Int(1)
        });
    }
}
