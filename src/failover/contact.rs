//! Without the setting `replicas`: reads what a server hears of its group. A primary tells that to the core's [`Contact`], and a
//! replica learns whether its promotion needs a margin.

use super::next_start;
use crate::ffi::{Ctx, QueryCtx, WriteCtx};
use crate::server::cluster;
use crate::server::replication::{acks, links, sentinels};
use crate::state::State;
use crate::state::shared::{clock, timers};
use redislock_core::quorum::{Contact, Follower, LinkState, Protection};
use redislock_core::{Fault, Moment, Outcome, Span};

/// The time between two surveys.
const SURVEY_INTERVAL: Span = Span::from_millis(490);

/// The time between two surveys while a primary refuses to grant, or a replica's primary seems to have ended. Either can
/// end at any moment.
const URGENT_SURVEY_INTERVAL: Span = Span::from_millis(90);

/// Surveys the group if that is due.
pub(crate) fn update(ctx: &WriteCtx, state: &mut State, now: Moment) {
    if now < state.failover.contact_survey.due
        || state.quorum.protection() == Protection::None
        || ctx.flags().is_loading()
    {
        return;
    }

    // A pause of writes also holds up the Sentinels' pings, so they take it for a stall. Without surveys, it is one here, too.
    if state.failover.contact.is_watched() && Ctx::must_not_replicate() {
        state.failover.contact_survey.due = now.plus(URGENT_SURVEY_INTERVAL);
        return;
    }

    let is_urgent = if state.quorum.is_primary() {
        survey_as_primary(ctx, state, now);
        state.failover.contact.is_refusing(now)
    } else {
        let may_run = state.failover.contact_survey.uplink.primary_may_run(ctx);
        state.quorum.set_primary_may_run(may_run);
        !may_run
    };

    state.failover.contact_survey.due =
        now.plus(if is_urgent { URGENT_SURVEY_INTERVAL } else { SURVEY_INTERVAL });
}

fn survey_as_primary(ctx: &WriteCtx, state: &mut State, now: Moment) {
    let replicas = followers(ctx);

    // Without replicas, only a refusing primary needs the offset.
    let has_group = !replicas.is_empty() || state.failover.contact.replicas() > 0;
    let offset = if has_group { links::offset(ctx) } else { 0 };
    state.failover.contact.survey(&replicas, offset, now);

    survey_voters(ctx, state, now);

    if cluster::is_enabled() && state.quorum.reports_moving_slots() {
        state.quorum.note_moving_slots((!replicas.is_empty()).then(|| cluster::own_slots(ctx)));
    }

    // The server aborts if something is replicated while it is paused.
    if replicas.iter().any(|replica| state.failover.contact.must_ask(replica)) && !Ctx::must_not_replicate() {
        acks::request(ctx);
    }

    state.apply_contact(now);
    state.logger.refusal_checked(ctx, &state.failover.contact, now);

    // Some clients look for another primary only after an error.
    if state.failover.contact.has_given_up(now) && !state.arbiter.queues().is_empty() {
        let limit = state.renewal_limit(now).unwrap_or(Span::ZERO);

        state.arbiter.dismiss_all(&Outcome::Fault(Fault::MaybeReplaced(limit)), now);
        timers().drain_before_sleep();
    }
}

fn followers(ctx: &Ctx) -> Vec<Follower> {
    links::one_per_replica(links::connections(ctx))
        .iter()
        .map(|connection| Follower {
            is_silent: connection.state == LinkState::Silent,
            offset: (!connection.is_syncing()).then_some(connection.offset),
        })
        .collect()
}

fn survey_voters(ctx: &QueryCtx, state: &mut State, now: Moment) {
    if !cluster::is_enabled() && state.failover.contact.watch.needs_check(now) && sentinels::has_channels(ctx)
    {
        state.failover.contact.watch.note_check(sentinels::subscriptions(ctx) > 0, now);
    }

    if state.failover.contact.needs_voters(now) {
        let voters = if cluster::is_enabled() {
            cluster::voters(ctx, clock().read().now)
        } else {
            sentinels::among(&state.failover.contact_survey.sentinels.describe(ctx))
        };

        state.failover.contact.note_voters(&voters, now);
    }
}

impl State {
    /// Forgets the group, and with it a refusal to grant. Call this at each change of role, and when the rules cease to apply.
    pub(crate) fn reset_contact(&mut self) {
        self.failover.contact = Contact::default();
        self.failover.contact_survey.uplink = Default::default();
        self.logger.forget_refusal();
    }

    /// The longest lease that this primary may renew; `None` if it is not refusing.
    #[inline]
    pub(crate) fn renewal_limit(&self, now: Moment) -> Option<Span> {
        self.failover.contact.renewal_limit(self.quorum.settings().quarantine_time, now)
    }

    /// Tells the arbiter and the lease file whether a replica may have replaced this server, or could replace it.
    pub(crate) fn apply_contact(&mut self, now: Moment) {
        self.arbiter.limit_renewals(self.renewal_limit(now));
        next_start::note_group(self);
    }
}
