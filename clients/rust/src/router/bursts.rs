//! Many requests for free locks at once.
//!
//! With the setting `replicas`, a request blocks its connection until the replicas have confirmed the grant. A burst
//! would take one round trip for each request, and renewals would wait behind it. A request that names a mailbox is
//! answered `PENDING` at once, and shares its confirmation with the others.
//!
//! The locker does not know the setting. So when requests pile up, they name a mailbox that does not exist. A server
//! without the setting answers as usual, which costs neither a round trip nor a connection. A server with it answers
//! `NOMAILBOX` and changes nothing. From then on all requests use the real mailbox, for as long as that is open.

use std::collections::VecDeque;
use std::mem::take;

use redis::Value;
use redislock_redlock::{Ask, Moment};

use super::{Key, Links};
use crate::commands::Via;
use crate::engine::context::Context;

/// Behind so many unanswered requests, a request names a mailbox.
const FEW: usize = 2;

/// No server gives a mailbox this name.
const UNKNOWN_MAILBOX: &[u8] = b"0";

/// How many requests with `SESSION` are under way at most.
const WINDOW: usize = 32;

/// Requests with `SESSION` can't name a mailbox. Most of them wait here, so that renewals and releases go ahead.
#[derive(Default)]
pub(super) struct Window {
    sent: Vec<Key>,
    waiting: VecDeque<Key>,
}

impl Links {
    /// Sends a request for a lock that does not wait in a queue.
    pub(super) fn send_take(&mut self, key: Key, server: usize, cx: &mut Context) {
        let question = &self.requests[&key].question;
        if question.terms.session {
            return self.enter_window(key, server, cx);
        }

        // The command that proposes a fence follows the request at once, and would block in its place.
        let mailbox = &self.servers[server].mailbox;
        let can_use_mailbox =
            question.ask == Ask::Take { propose: None } && mailbox.takes(&question.terms, cx.now);
        if can_use_mailbox && mailbox.has_confirmations {
            self.await_confirmation(key, cx);
            return self.wait_by_mailbox(key, server, cx);
        }

        let ahead = self.connections.get(&self.servers[server].shared).map_or(0, |shared| shared.queue.len());
        if can_use_mailbox && ahead >= FEW {
            self.request(key).via = Some(Via { mailbox: UNKNOWN_MAILBOX.into(), number: key.number });
        }
        self.send_shared(key, server, cx);
    }

    /// The reply to a request that has named the unknown mailbox.
    pub(super) fn probe_replied(&mut self, key: Key, replies: Vec<Value>, cx: &mut Context) {
        let server = self.requests[&key].server;
        match replies.first() {
            Some(Value::ServerError(error)) if error.code() == "NOMAILBOX" => {
                self.servers[server].mailbox.has_confirmations = true;
            }
            Some(Value::ServerError(error))
                if error.details().is_some_and(|text| text.starts_with("unknown option")) =>
            {
                self.note_unavailable(server, error.to_string(), cx);
            }
            _ => return self.finish(key, Ok(replies), cx),
        }

        let request = self.request(key);
        request.sent -= 1;
        let on = take(&mut request.on);
        self.dequeue(key, on);
        self.send_again(key, cx);
    }

    fn enter_window(&mut self, key: Key, server: usize, cx: &mut Context) {
        let window = &mut self.servers[server].window;
        if window.sent.len() < WINDOW {
            window.sent.push(key);
            self.send_shared(key, server, cx);
        } else {
            window.waiting.push_back(key);
            // The requests before it have deadlines.
            self.request(key).deadline = Moment::NEVER;
        }
    }

    /// A request with `SESSION` is over, and the next one takes its place.
    pub(super) fn leave_window(&mut self, key: Key, server: usize, cx: &mut Context) {
        let sent = &mut self.servers[server].window.sent;
        let Some(index) = sent.iter().position(|other| *other == key) else { return };
        sent.swap_remove(index);

        while self.servers[server].window.sent.len() < WINDOW
            && let Some(next) = self.servers[server].window.waiting.pop_front()
        {
            self.send_again(next, cx);
        }
    }
}
