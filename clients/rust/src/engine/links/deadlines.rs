//! When an answer is late, and what happens then.
//!
//! A server answers the requests of a connection in order. With the setting `replicas` each of them may take a round
//! trip to the replicas. So the time of a request counts from the last answer to a request before it.
//!
//! A holder's release and a guarded write have more time, until [`Question::retry_until`]. So long they wait for a
//! silent server, and are sent again if they certainly have not run.

use std::mem::take;
use std::time::Duration;

use redislock_redlock::{Ask, Moment, Question, Vote};

use super::{Key, Links, Request, SILENCE};
use crate::engine::context::Context;

/// The shortest pause after a transient error. The longest is ten times as long.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Whether this question has the time to wait for the end of this failure.
pub(super) fn outlasts(question: &Question, failure: &Vote, cx: &Context) -> bool {
    cx.now < question.retry_until && matches!(failure, Vote::Unreachable(_))
}

impl Links {
    pub(crate) fn woken(&mut self, cx: &mut Context) {
        if cx.now < self.wake_at {
            return;
        }

        let late = self.requests.iter().filter(|(_, request)| request.deadline <= cx.now);
        for key in late.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.timed_out(key, cx);
        }
        for server in 0..self.servers.len() {
            self.replace_if_silent(server, cx);
            self.check_reader(server, cx);
        }
        for node in 0..self.nodes.len() {
            self.refresh_slots_if_due(node, cx);
        }

        let requests = self.requests.values().map(|request| request.deadline);
        let servers = self.servers.iter().flat_map(|it| [it.health.wake_at(), it.mailbox.wake_at()]);
        let clusters = self.nodes.iter().filter_map(|node| node.cluster.as_ref()?.refresh_at);
        self.wake_at = requests.chain(servers).chain(clusters).fold(Moment::NEVER, Moment::min);
    }

    fn timed_out(&mut self, key: Key, cx: &mut Context) {
        let Some(request) = self.requests.get(&key).filter(|it| it.deadline <= cx.now) else { return };
        let Request { server, on, is_told, is_paused, .. } = *request;
        let was_sent = request.sent > 0;
        let question = request.question.clone();
        let silent = Vote::silent(question.limit.max(question.retry_until.since(question.asked)));
        let has_time = cx.now < question.retry_until;

        if is_paused {
            self.request(key).is_paused = false;
            return self.send_again(key, cx);
        }

        if on == 0 && has_time {
            return self.set_deadline(key, question.retry_until);
        } else if on == 0 {
            let why = if self.nodes[question.node].leaving.contains_key(&question.terms.owner) {
                Vote::Unreachable("has not answered a release".into())
            } else if self.crowd.contains(&key) {
                Vote::Unreachable("the locker's limit of waits is reached".into())
            } else {
                silent
            };
            return self.finish(key, Err(why), cx);
        }

        let is_shared = on == self.servers[server].shared;
        if is_told || !is_shared && (question.ask == Ask::Release || !was_sent) {
            self.tell(key, Err(silent.clone()));
            return self.close(on, &silent, cx);
        }

        if is_shared {
            let due = self.servers[server].health.progress.after(question.limit);
            if cx.now < due {
                return self.set_deadline(key, due);
            }
            self.went_quiet(server, &question, cx);
        }

        if has_time {
            self.set_deadline(key, question.retry_until);
        } else if question.ask.gives_back() || was_sent && (question.ask == Ask::Ping || !is_shared) {
            let why = self.servers[server].health.why_down().unwrap_or(silent);
            self.tell(key, Err(why));
            self.set_deadline(key, cx.now.after(SILENCE));
        } else {
            self.finish(key, Err(silent), cx);
        }
    }

    /// This request has been answered over the shared connection, so the time of the next one begins.
    pub(super) fn note_progress(&mut self, key: Key, cx: &Context) {
        let Request { question, server, .. } = &self.requests[&key];

        // These follow a timeout. If they gave the next request more time, a link that is too slow would go unnoticed.
        let is_cleanup =
            question.ask == Ask::Ping || question.ask.gives_back() && question.retry_until == question.asked;
        if !is_cleanup {
            self.servers[*server].health.progress = cx.now;
        }
    }

    /// Takes a request off its connection, and looks up its server again after a pause.
    pub(super) fn retry_later(&mut self, key: Key, cx: &mut Context) {
        let request = self.request(key);
        request.is_paused = true;
        request.target = None;
        request.follows_ask = false;
        request.redirects = 0;

        let (server, on) = (request.server, take(&mut request.on));
        let end = request.question.retry_until;
        self.dequeue(key, on);
        self.suspect_failover(server, cx);

        let pause = RETRY_PAUSE + cx.up_to(RETRY_PAUSE * 9);
        self.set_deadline(key, cx.now.after(pause).min(end));
    }

    /// Routes a request that is on no connection, and gives it its full time.
    pub(super) fn send_again(&mut self, key: Key, cx: &mut Context) {
        let Some(request) = self.requests.get_mut(&key) else { return };
        request.via = None;

        let deadline = cx.now.after(request.question.limit);
        self.set_deadline(key, deadline);
        self.route(key, cx);
    }
}
