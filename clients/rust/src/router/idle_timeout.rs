//! What leases that are bound to a connection need beyond other leases.
//!
//! A session can end at the server without the client hearing of it, in two ways:
//!
//! * The link goes silent, and the server closes the connection after its `timeout`. So the client reads that setting,
//!   and trusts the connection only for that long after the last request that was answered.
//! * A request with `SESSION` from a broken connection arrives late, and binds the owner's present lease to that dead
//!   connection. So an owner with such a request outstanding binds nothing at that node for a while.

use std::time::Duration;

use redis::Value;
use redislock_redlock::{Ask, Moment, OwnerId, Question, RoundTrip, Vote, drift};
use rustc_hash::FxHashMap;

use super::{Key, Links, Request, SILENCE};
use crate::commands::Errand;
use crate::engine::context::Context;
use crate::engine::report::Report;

/// How often the server's `timeout` is read again.
const REREAD: Duration = Duration::from_secs(5);

/// The server notes the time of a request from a cached clock, which may be this much behind.
const CACHED_CLOCK: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Sessions {
    /// For how long the server keeps a connection that says nothing, if it has told.
    idle_limit: Option<Duration>,
    read_limit_at: Moment,
    /// When the newest request was made that the server has answered. Older ones may be answered after it.
    last_asked: Moment,
    /// Until when a late request of this owner may still bind its lease.
    late_bindings: FxHashMap<OwnerId, Moment>,
}

impl Sessions {
    /// The server has not told its `timeout`, or the next connection may reach another server.
    pub(super) fn doubt_idle_limit(&mut self) {
        if self.read_limit_at != Moment::NEVER {
            self.read_limit_at = Moment::default();
        }
    }
}

impl Links {
    /// Uses the shared connection to a node, so that the server does not close it for being idle.
    pub(crate) fn keep_alive(&mut self, node: usize, cx: &mut Context) {
        self.read_idle_limit(node, cx);
        self.ask_server(node, None, cx);
    }

    pub(crate) fn read_idle_limit(&mut self, node: usize, cx: &mut Context) {
        let sessions = &mut self.nodes[node].sessions;
        if sessions.read_limit_at <= cx.now {
            sessions.read_limit_at = cx.now.after(REREAD);
            self.ask_server(node, Some(Errand::IdleLimit), cx);
        }
    }

    /// Learns what an answer on the shared connection tells about the server.
    pub(super) fn note_answer(&mut self, server: usize, key: Key, replies: &[Value], cx: &mut Context) {
        let Request { question, errand, .. } = &self.requests[&key];
        let Question { node, ask, asked, .. } = *question;

        match (errand, replies.first()) {
            (None, _) if ask == Ask::Ping => {
                cx.round_trips[node] = RoundTrip { asked, took: cx.now.since(asked) }
            }
            (Some(Errand::IdleLimit), Some(reply)) => self.learn_idle_limit(node, reply, cx),
            (Some(Errand::Slots), Some(reply)) => self.learn_slots(server, reply, cx),
            _ => {}
        }

        if self.has_sessions {
            let sessions = &mut self.nodes[node].sessions;
            sessions.last_asked = sessions.last_asked.max(asked);
            cx.connected_until[node] = sessions.last_asked.after(sessions.idle_limit.unwrap_or(SILENCE));
        }
    }

    fn learn_idle_limit(&mut self, node: usize, reply: &Value, cx: &mut Context) {
        let setting = reply.as_map_iter().and_then(|mut settings| settings.next());
        let seconds = setting.and_then(|(_, value)| redis::from_redis_value_ref::<u64>(value).ok());
        let sessions = &mut self.nodes[node].sessions;

        match seconds.map(Duration::from_secs) {
            Some(Duration::ZERO) => sessions.idle_limit = Some(Duration::MAX),
            Some(limit) => sessions.idle_limit = Some(limit.saturating_sub(drift(limit) + CACHED_CLOCK)),
            None if super::is_transient(reply) => {}
            None => {
                // Each further attempt would add an entry to the server's ACL log.
                sessions.read_limit_at = Moment::NEVER;
                cx.reports.push(Report::UnknownIdleLimit(cx.names[node].clone()));
            }
        }
    }

    pub(super) fn note_late_binding(&mut self, question: &Question, cx: &Context) {
        if question.terms.moves_binding(question.ask) {
            let late = &mut self.nodes[question.node].sessions.late_bindings;
            late.retain(|_, until| cx.now < *until);
            late.insert(question.terms.owner.clone(), cx.now.after(SILENCE.max(question.terms.ttl)));
        }
    }

    /// Why this request must not bind a lease at present.
    pub(super) fn binding_hazard(&self, question: &Question, cx: &Context) -> Option<Vote> {
        if !question.terms.binds(question.ask) {
            return None;
        }
        let until = self.nodes[question.node].sessions.late_bindings.get(&question.terms.owner)?;
        let why = "an unanswered request of this owner could still bind the lease to a broken connection";
        (cx.now < *until).then(|| Vote::Unreachable(why.into()))
    }
}
