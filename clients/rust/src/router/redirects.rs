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
            Some(redirect) if request.redirects < MAX_REDIRECTS => redirect,
            _ => return Some(merge(take(&mut request.earlier_replies), replies)),
        };

        if let Payload::Commands { commands, .. } = &mut request.message.payload {
            let redirected = commands.iter().zip(&replies).filter(|(_, reply)| is_redirect(reply));
            *commands = redirected.map(|(command, _)| command.clone()).collect();
            request.earlier_replies = merge(take(&mut request.earlier_replies), replies);
        } else if !is_redirect(&replies[0]) && !request.is_release_or_downgrade() {
            // Only a later command was redirected. Resending the whole request would run the first one twice, which is
            // safe only for a release or a downgrade. So the sender gets these replies, with the redirection among them.
            return Some(replies);
        }

        // What is sent next counts as a first attempt: it has not run, or is safe to repeat.
        request.mark_not_run(&mut self.cx);
        request.redirects += 1;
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

/// Replaces the redirections among the earlier replies by the latest replies.
fn merge(mut earlier: Vec<Value>, latest: Vec<Value>) -> Vec<Value> {
    if earlier.is_empty() {
        return latest;
    }

    for (redirect, reply) in earlier.iter_mut().filter(|reply| is_redirect(reply)).zip(latest) {
        *redirect = reply;
    }
    earlier
}
