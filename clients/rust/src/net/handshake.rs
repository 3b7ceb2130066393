//! What a new connection sends after its login, and before it carries requests.

use std::io;

use redis::aio::MultiplexedConnection;
use redis::{ConnectionInfo, InfoDict, Pipeline, RedisResult, Value};
use redislock_engine::Identity;

use crate::router::slots::has_no_slots;

const NO_SLOTS: &str = "the server knows no slots: it has been removed from its cluster, or the cluster has not been created yet";

/// The commands for one connection. They share a round trip.
pub(super) struct Handshake {
    db: i64,
    identifies: bool,
    needs_slots: bool,
}

impl Handshake {
    /// Returns the handshake, and the settings that are left for the redis crate.
    ///
    /// That crate would drop the code of an error in reply to SELECT. A server that is busy for a moment would then look
    /// like one that lacks the database. So it gets no database, and the handshake selects it.
    pub(super) fn new(info: ConnectionInfo, identifies: bool, needs_slots: bool) -> (Self, ConnectionInfo) {
        let settings = info.redis_settings().clone();
        let handshake = Self { db: settings.db(), identifies, needs_slots };

        (handshake, info.set_redis_settings(settings.set_db(0)))
    }

    /// Sends the commands. Returns the server's identity, if that is wanted and the user may ask for it.
    pub(super) async fn run(&self, connection: &mut MultiplexedConnection) -> RedisResult<Option<Identity>> {
        let commands = self.commands();
        if commands.is_empty() {
            return Ok(None);
        }

        let mut replies = connection.send_packed_commands(&commands, 0, commands.len()).await?.into_iter();
        let mut next_reply = || replies.next().unwrap_or(Value::Nil);

        if self.db != 0 {
            next_reply().extract_error()?;
        }
        if self.needs_slots && has_no_slots(&next_reply()) {
            return Err(io::Error::other(NO_SLOTS).into());
        }

        Ok(if self.identifies { identity(next_reply()) } else { None })
    }

    fn commands(&self) -> Pipeline {
        let mut commands = Pipeline::new();

        if self.db != 0 {
            commands.cmd("SELECT").arg(self.db);
        }
        if self.needs_slots {
            commands.cmd("CLUSTER").arg("SLOTS");
        }
        if self.identifies {
            commands.cmd("INFO").arg("server");
        }

        commands
    }
}

fn identity(reply: Value) -> Option<Identity> {
    let info: InfoDict = redis::from_redis_value(reply).ok()?;

    Some((info.get("tcp_port").unwrap_or(0), info.get("run_id")?))
}
