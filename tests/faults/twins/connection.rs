//! A connection to one member of the group, which is opened again after a failure.

use std::io;
use std::time::Duration;

use redislock_testkit::{Client, Reply};

use crate::stage::Stage;

/// The reply timeout.
const PATIENCE: Duration = Duration::from_secs(3);

pub(super) struct Connection<'s> {
    stage: &'s Stage,
    member: usize,
    client: Option<Client>,
}

impl<'s> Connection<'s> {
    pub(super) fn new(stage: &'s Stage, member: usize) -> Self {
        Self { stage, member, client: None }
    }

    /// Sends all later commands to this member.
    pub(super) fn move_to(&mut self, member: usize) {
        if member != self.member {
            *self = Self::new(self.stage, member);
        }
    }

    /// Sends the commands in one write, so that no fault comes between them. Returns `None` unless all get a reply.
    pub(super) fn send(&mut self, commands: &[Vec<String>]) -> Option<Vec<Reply>> {
        self.try_send(commands).ok()
    }

    fn try_send(&mut self, commands: &[Vec<String>]) -> io::Result<Vec<Reply>> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => self.stage.servers()[self.member].try_connect()?,
        };
        client.set_patience(PATIENCE);

        let replies = client.try_pipeline(commands)?;
        self.client = Some(client);

        Ok(replies)
    }
}
