//! Sends the application's own commands, such as guarded writes, over the locker's connections.
//!
//! They need not be idempotent, so [`Inner::send`] never sends them twice. A caller that only reads can wrap it in
//! [`Inner::retrying`].

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, cmd};
use redislock_engine::{Moment, Vote};

use super::Inner;
use crate::clock;
use crate::dispatcher::{Dispatcher, Operation, Outcome};
use crate::router::RequestResult;
use crate::router::message::Payload;

/// The first backoff after a transient error, which prevents a busy loop. It doubles each time.
const FIRST_BACKOFF: Duration = Duration::from_millis(20);

/// The longest one, so that the caller soon notices that the server has recovered.
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// After this time without a reply, a connection may have been closed without our knowledge.
const MAX_IDLE: Duration = Duration::from_secs(1);

impl Inner {
    /// Sends commands to a node, at most once. It waits for the replies for the node timeout. If it `waits_in_outage`, it
    /// waits for the setting `retry_for`.
    pub(crate) async fn send(
        self: &Arc<Self>,
        node: usize,
        slot: Option<u16>,
        commands: Vec<Cmd>,
        waits_in_outage: bool,
    ) -> RequestResult {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        // The server would not reply to an empty command, and every later reply would go to the wrong request.
        if commands.iter().any(|command| command.args_iter().len() == 0) {
            return Err(Vote::Rejected("a command is empty".into()));
        }

        let give_up_at = waits_in_outage.then(|| clock::now().after(self.settings.retry_for));

        // Commands that were written to a dead connection can't be resent. So test an idle connection first.
        let is_idle = || !self.step(|state| state.dispatcher.router.has_replied_within(node, slot, MAX_IDLE));
        if waits_in_outage && is_idle() {
            let _ = self.submit(node, slot, vec![cmd("PING")], None).await;
        }

        self.submit(node, slot, commands, give_up_at).await
    }

    async fn submit(
        self: &Arc<Self>,
        node: usize,
        slot: Option<u16>,
        commands: Vec<Cmd>,
        give_up_at: Option<Moment>,
    ) -> RequestResult {
        let commands = Payload::Commands { commands: commands.into(), slot };
        let start = |dispatcher: &mut Dispatcher| {
            Operation::Commands(dispatcher.router.submit_commands(node, commands, give_up_at))
        };

        match self.call(start).await {
            Outcome::Replies(replies) => replies,
            _ => unreachable!("commands get replies"),
        }
    }

    /// Repeats an attempt with exponential backoff while its result `is_transient`, for at most the setting
    /// `retry_for`.
    pub(crate) async fn retrying<F: Future>(
        &self,
        attempt: impl Fn() -> F,
        is_transient: impl Fn(&F::Output) -> bool,
    ) -> F::Output {
        let end = clock::now().after(self.settings.retry_for);
        let mut backoff = FIRST_BACKOFF;

        loop {
            let result = attempt().await;
            let left = end.since(clock::now());
            if left.is_zero() || !is_transient(&result) {
                return result;
            }

            // This sleeps on the timer of the locker's thread.
            let delay = backoff.mul_f64(rand::random_range(0.5..1.0));
            self.within(delay.min(left), pending::<()>()).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }
}
