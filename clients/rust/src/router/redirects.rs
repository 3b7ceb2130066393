//! Follows a cluster's `MOVED` and `ASK` redirections, without running any command twice.
//!
//! A request is a pipeline, and a slot can move in the middle of it. Then some commands have run, and others were
//! redirected. Of the application's commands, only the redirected ones are resent. A lock's request can only be resent as
//! a whole.

use std::mem::take;

use redis::Value;

use super::Router;
use super::errors::has_code;
use super::message::{Payload, RequestId};
use super::slots::Redirect;

/// Limits the redirections of one request, because servers that disagree about a slot send it back and forth.
const MAX_REDIRECTS: u32 = 16;

/// What one request has to remember of its redirections.
#[derive(Default)]
pub(super) struct Redirects {
    /// How many it has followed since its last backoff.
    count: u32,
    /// The replies so far, if only some of the commands were redirected.
    earlier_replies: Vec<Value>,
}

impl Redirects {
    pub(super) fn reset_count(&mut self) {
        self.count = 0;
    }

    /// Takes the earlier replies, and replaces the redirections among them by the latest replies.
    fn merge(&mut self, latest: Vec<Value>) -> Vec<Value> {
        let mut replies = take(&mut self.earlier_replies);
        if replies.is_empty() {
            return latest;
        }

        for (redirect, reply) in replies.iter_mut().filter(|reply| is_redirect(reply)).zip(latest) {
            *redirect = reply;
        }
        replies
    }
}

impl Router {
    /// Sends a redirected request to its new server, and returns `None`. Otherwise it returns the final replies.
    pub(super) fn follow_redirect(
        &mut self,
        id: RequestId,
        server: usize,
        mut replies: Vec<Value>,
    ) -> Option<Vec<Value>> {
        let request = self.requests.get_mut(id)?;
        let is_cluster = self.servers.slot_table(request.node).is_some();
        if !is_cluster {
            return Some(replies);
        }

        // Drop the replies to the ASKING before each command.
        if request.message.needs_asking {
            replies = replies.into_iter().skip(1).step_by(2).collect();
        }

        // A server that has been removed from its cluster no longer knows where its slots have gone, so it can't redirect.
        if replies.iter().any(|reply| has_code(reply, "CLUSTERDOWN")) {
            self.servers.refresh_slots_soon(server, &mut self.cx);
        }

        let redirect = match replies.iter().find_map(Redirect::parse) {
            Some(redirect) if request.redirects.count < MAX_REDIRECTS => redirect,
            _ => return Some(request.redirects.merge(replies)),
        };

        if let Payload::Commands { commands, .. } = &mut request.message.payload {
            let redirected = commands.iter().zip(&replies).filter(|(_, reply)| is_redirect(reply));
            *commands = redirected.map(|(command, _)| command.clone()).collect();
            request.redirects.earlier_replies = request.redirects.merge(replies);
        } else if !is_redirect(&replies[0]) && !request.is_release_or_downgrade() {
            // Only a later command was redirected. Resending the whole request would run the first one twice, which is
            // safe only for a release or a downgrade. So the sender gets these replies, with the redirection among them.
            return Some(replies);
        }

        // What is sent next counts as a first attempt: it has not run, or is safe to repeat.
        request.mark_not_run(&mut self.cx);
        request.redirects.count += 1;
        request.message.needs_asking = !redirect.is_permanent;
        request.target = Some(self.servers.learn_redirect(server, &redirect, &mut self.cx));

        self.servers[server].mailbox.remove(id, self.cx.now);
        self.route(id);
        None
    }
}

fn is_redirect(reply: &Value) -> bool {
    Redirect::parse(reply).is_some()
}
