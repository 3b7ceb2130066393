//! Whether a server is in reach, and when its shared connection is replaced.
//!
//! Silence has two causes that look alike: the server hangs, or only this connection is dead. So a silent connection
//! is not closed at once. A *spare* is opened beside it, and takes its place only if the server answers there while the
//! first connection stays silent. A server that merely stalls costs no connection, and no session.

use std::mem::{replace, take};
use std::time::Duration;

use redislock_redlock::{Ask, Id, Moment, Question, Terms, Vote};

use super::{Event, Links, Role};
use crate::engine::context::Context;
use crate::engine::report::Report;

const FIRST_RECONNECT: Duration = Duration::from_millis(20);
const LONGEST_RECONNECT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Health {
    down: Option<Down>,
    /// Since when a request has been unanswered, if nothing else has come either.
    quiet_since: Option<Moment>,
    heard: Option<Moment>,
    /// When the server last answered a request that the next ones had to wait for.
    pub(super) progress: Moment,
    pub(super) spare: Option<Spare>,
}

/// The last attempt to connect has failed.
struct Down {
    why: Vote,
    longest_pause: Duration,
}

pub(super) struct Spare {
    connection: Id,
    /// How long the silent connection may still take once the spare is open.
    grace: Duration,
    takes_over_at: Moment,
}

impl Health {
    /// Why the server is known to be out of reach. Requests for such a server fail at once.
    pub(super) fn trouble(&self, cx: &Context) -> Option<Vote> {
        if let Some(down) = &self.down {
            return Some(down.why.clone());
        }
        let is_silent = self.quiet_since.is_some_and(|since| cx.now.since(since) >= cx.node_timeout);
        is_silent.then(|| Vote::Unreachable("has not answered lately".into()))
    }

    pub(super) fn is_down(&self) -> bool {
        self.down.is_some()
    }

    pub(super) fn why_down(&self) -> Option<Vote> {
        self.down.as_ref().map(|down| down.why.clone())
    }

    pub(super) fn is_doubtful(&self) -> bool {
        self.down.is_some() || self.quiet_since.is_some()
    }

    pub(super) fn was_heard_within(&self, limit: Duration, now: Moment) -> bool {
        self.heard.is_some_and(|heard| now.since(heard) < limit)
    }

    pub(super) fn connected(&mut self) {
        self.down = None;
        self.quiet_since = None;
    }

    pub(super) fn wake_at(&self) -> Moment {
        self.spare.as_ref().map_or(Moment::NEVER, |spare| spare.takes_over_at)
    }
}

impl Links {
    /// Why the server that decides on this lock at this node is known to be out of reach.
    pub(crate) fn trouble(&self, node: usize, terms: &Terms, cx: &Context) -> Option<Vote> {
        self.servers[self.server_for(node, terms)].health.trouble(cx)
    }

    /// Another server has taken this one's place. Whatever is under way here has to go there.
    pub(crate) fn abandon(&mut self, server: usize, cx: &mut Context) {
        let why = Vote::Unreachable("is no longer the primary".into());
        let here = self.connections.iter().filter(|(_, connection)| connection.server == server);
        let mut connections: Vec<Id> = here.map(|(id, _)| *id).collect();
        connections.sort_unstable();

        self.servers[server].shared = 0;
        self.servers[server].health = Health::default();
        self.replace_mailbox(server, cx);
        for id in connections {
            self.close(id, &why, cx);
        }
    }

    /// A reply has come over the shared connection.
    pub(super) fn heard(&mut self, server: usize, cx: &mut Context) {
        let health = &mut self.servers[server].health;
        health.heard = Some(cx.now);
        health.quiet_since = None;
        self.close_spare(server, cx);
    }

    /// This request has had no answer in time on the shared connection.
    pub(super) fn went_quiet(&mut self, server: usize, question: &Question, cx: &mut Context) {
        if self.servers[server].health.quiet_since.is_none() {
            // The ping stays in the queue, and ends the connection if the silence lasts.
            self.ask_server(server, None, cx);
            self.servers[server].health.quiet_since = Some(question.asked);
        }
        self.suspect_failover(server, cx);
        self.open_spare(server, question, Duration::ZERO, cx);
    }

    /// This request is for a server that is known to be out of reach.
    pub(super) fn found_in_trouble(&mut self, server: usize, question: &Question, cx: &mut Context) {
        self.suspect_failover(server, cx);
        self.open_spare(server, question, question.limit / 4, cx);
    }

    fn open_spare(&mut self, server: usize, question: &Question, after: Duration, cx: &mut Context) {
        let is_open = self.connections.get(&self.servers[server].shared).is_some_and(|it| it.is_open);
        // Sessions end with the connection. Only the lease of another lock is worth that.
        let saves_lease = matches!(question.ask, Ask::Renew { .. }) && !question.terms.session;
        if !is_open || self.has_sessions && !saves_lease {
            return;
        }

        // Other requests on the connection may have more time than this one. Only a lease can't wait for them.
        let grace = if saves_lease { question.limit / 4 } else { cx.node_timeout };
        if let Some(spare) = &mut self.servers[server].health.spare {
            spare.grace = spare.grace.min(grace);
            if spare.takes_over_at != Moment::NEVER {
                spare.takes_over_at = spare.takes_over_at.min(cx.now.after(grace));
                self.wake_at = self.wake_at.min(spare.takes_over_at);
            }
            return;
        }

        let connection = self.open(server, Role::Spare, true, after, cx);
        let spare = Spare { connection, grace, takes_over_at: Moment::NEVER };
        self.servers[server].health.spare = Some(spare);
    }

    fn close_spare(&mut self, server: usize, cx: &mut Context) {
        if let Some(spare) = self.servers[server].health.spare.take() {
            self.close(spare.connection, &Vote::Refused, cx);
        }
    }

    pub(super) fn spare_opened(&mut self, server: usize, cx: &Context) {
        let Some(spare) = &mut self.servers[server].health.spare else { return };
        spare.takes_over_at = cx.now.after(spare.grace);
        self.wake_at = self.wake_at.min(spare.takes_over_at);
    }

    pub(super) fn replace_if_silent(&mut self, server: usize, cx: &mut Context) {
        let health = &mut self.servers[server].health;
        let Some(spare) = health.spare.take_if(|spare| spare.takes_over_at <= cx.now) else { return };
        health.connected();

        self.connections.entry(spare.connection).and_modify(|connection| connection.role = Role::Shared);
        let silent = replace(&mut self.servers[server].shared, spare.connection);
        let why = Vote::Unreachable("its connection went silent".into());
        self.close(silent, &why, cx);

        // A blocked request may be at the same hung server, and nothing else would end it.
        for lane in self.busy_lanes(server) {
            self.close(lane, &why, cx);
        }
    }

    /// Requests wait for the first attempt to reconnect, so a connection that was closed for being idle costs no error.
    pub(super) fn shared_ended(
        &mut self,
        server: usize,
        id: Id,
        was_open: bool,
        why: &Vote,
        cx: &mut Context,
    ) {
        let node = self.servers[server].node;
        if was_open {
            cx.reports.push(Report::ConnectionLost(self.name_of(server, cx), why.clone()));
            self.events.push_back(Event::Disconnected(node));
            self.nodes[node].sessions.doubt_idle_limit();
        }
        // They may lead to the same dead or demoted server.
        for lane in take(&mut self.servers[server].idle_lanes) {
            self.close(lane, why, cx);
        }
        if self.servers[server].shared != id {
            return;
        }

        let longest_pause = if was_open {
            Duration::ZERO
        } else if let Some(down) = &self.servers[server].health.down {
            LONGEST_RECONNECT.min(down.longest_pause * 2)
        } else {
            cx.reports.push(Report::NoConnection(self.name_of(server, cx), why.clone()));
            FIRST_RECONNECT
        };
        self.close_spare(server, cx);
        self.servers[server].health.down = (!was_open).then(|| Down { why: why.clone(), longest_pause });
        self.servers[server].shared = self.open(server, Role::Shared, true, cx.up_to(longest_pause), cx);
        self.suspect_failover(server, cx);
    }

    /// For the log.
    pub(super) fn name_of(&self, server: usize, cx: &Context) -> String {
        let name = &cx.names[self.servers[server].node];
        match &self.servers[server].member {
            Some(member) => format!("{name} ({}:{})", member.host, member.port),
            None => name.clone(),
        }
    }
}
