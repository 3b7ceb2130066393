//! The steps of a pipeline: `acquire`, `renew` and `release`, with the CLI's default timeouts.

use std::process::{Child, Command};

use redislock_testkit::{Holder, Server, cmd};

use super::{code, redislock, text};

/// The TTL in milliseconds of a lease from [`hold`].
pub(crate) const FIRST_TTL: i64 = 600_000;

pub(crate) const RENEW: &str = "renew --key k --owner job --ttl 1h";
pub(crate) const RELEASE: &str = "release --key k --owner job";

/// Lets an owner hold the key `k`, and returns its token.
pub(crate) fn hold(server: &Server, owner: &str) -> i64 {
    cmd!(server.connect(), "LOCK.ACQUIRE", "k", owner, FIRST_TTL).int()
}

/// Lets a lease of `job` on the key `k` expire while `rival` waits for it. Returns the rival's token.
pub(crate) fn lose_to_rival(server: &Server) -> i64 {
    cmd!(server.connect(), "LOCK.ACQUIRE", "k", "job", 200).int();

    cmd!(server.connect(), "LOCK.ACQUIRE", "k", "rival", FIRST_TTL, "WAIT", 20_000).int()
}

pub(crate) fn holder(server: &Server) -> Holder {
    Holder::of(&mut server.connect(), "k")
}

pub(crate) fn is_renewed(server: &Server) -> bool {
    holder(server).ttl > FIRST_TTL
}

/// The value of `--node` for these servers.
pub(crate) fn urls(servers: &[Server]) -> String {
    servers.iter().map(Server::url).collect::<Vec<_>>().join(",")
}

/// The program with these arguments, which are separated by spaces.
pub(crate) fn step(nodes: &str, arguments: &str) -> Command {
    let mut command = redislock(&[]);
    command.args(["--node", nodes]).args(arguments.split(' '));
    command
}

/// Expects this exit status, and returns the standard error.
#[track_caller]
pub(crate) fn expect_end(program: Child, status: i32) -> String {
    let output = program.wait_with_output().unwrap();
    let message = text(&output.stderr);

    assert_eq!(code(&output), status, "{message}");
    message
}

/// Runs a step to its end, as [`expect_end`] does.
#[track_caller]
pub(crate) fn expect(nodes: &str, arguments: &str, status: i32) -> String {
    expect_end(step(nodes, arguments).spawn().unwrap(), status)
}
