//! Connections that ask a server for a sync as replicas and tools do, and snapshots that don't end.

use crate::support::command_calls;
use crate::support::group::until_field;
use redislock_testkit::{Builder, Client, Server, Version};

/// How many syncs the server has refused. A starting group can meet a refusal, too, so compare two counts.
pub(crate) fn refused_syncs(server: &Server) -> u64 {
    command_calls(server, "lock.nosync")
}

/// Lets this action begin a snapshot that lasts until its child is killed. Later snapshots are fast.
pub(crate) fn begin_endless_snapshot<T>(server: &Server, action: impl FnOnce() -> T) -> T {
    let mut admin = server.connect();
    until_field(server, "rdb_bgsave_in_progress", "0");
    admin.run("SET any value").assert_ok();
    admin.run("CONFIG SET rdb-key-save-delay 600000000").assert_ok();

    let result = action();
    until_field(server, "rdb_bgsave_in_progress", "1");
    admin.run("CONFIG SET rdb-key-save-delay 0").assert_ok();

    result
}

/// A connection that may send SYNC or PSYNC. The server refuses them while the reply to the login is pending.
pub(crate) fn connect_tool(server: &Server) -> Client {
    let mut tool = server.connect();
    tool.run("PING");

    tool
}

/// Asks for the stream as a migration tool does. Without the capability `eof`, its snapshot goes to disk.
pub(crate) fn start_tool(server: &Server) -> Client {
    let mut tool = connect_tool(server);
    tool.send(&["PSYNC", "?", "-1"]);

    tool
}

/// Newer servers can send the snapshot over a second connection.
pub(crate) fn without_second_channel(settings: Builder, version: Version) -> Builder {
    match version.is_valkey() {
        true => settings.config("dual-channel-replication-enabled", "no"),
        false if version.release() >= (8, 0) => settings.config("repl-rdb-channel", "no"),
        false => settings,
    }
}

/// Makes each full sync from this primary wait for longer than a test runs.
pub(crate) fn delay_full_syncs(primary: &Server) {
    let mut client = primary.connect();

    client.run("CONFIG SET repl-diskless-sync yes").assert_ok();
    client.run("CONFIG SET repl-diskless-sync-delay 600").assert_ok();
    // Redis 6.2 lacks this setting.
    client.run("CONFIG SET repl-diskless-sync-max-replicas 0");
}
