//! With the setting `replicas`: reads what the replicas have acknowledged, and tells the core's quorum.
//!
//! One confirmation takes two iterations of the event loop:
//!
//! 1. Commands write their records and hold their replies back. A timer at the end of the iteration reads the offset of
//!    the replication stream, and asks the replicas to acknowledge.
//! 2. The command filter sees an acknowledgement, and sets the timer again. The timer reads the replicas' offsets, and
//!    sends the replies that a majority has.
//!
//! The filter only wakes the module, since any client can send the same words. The facts come from ROLE and INFO.
//!
//! Read [`update`] first. These terms come from the core's `quorum`:
//!
//! - A *survey* reads the replicas' connections from INFO.
//! - The *screening* finds out which replicas run the module, since one without it acknowledges records that it skips.
//!   A replica is *unverified* until it has answered enough *challenges*: requests that need the module.

use super::beacon;
use super::unconfirmed::fault_of;
use crate::ffi::{Ctx, QueryCtx, WriteCtx, inner_call, replication};
use crate::server::cluster;
use crate::server::replication::links::{self, Connection};
use crate::server::replication::{acks, resync};
use crate::state::shared::{clock, is_primary, timers};
use crate::state::{self, State};
use redislock_core::quorum::{Ack, Link, LinkState};
use redislock_core::{Fault, Moment, Outcome, Span};

/// The time between two routine surveys of the replicas' connections.
const SURVEY_INTERVAL: Span = Span::from_millis(90);

/// The time between two surveys while all replicas are online. Events report each change then, except that a replica has
/// fallen silent.
const QUIET_SURVEY_INTERVAL: Span = Span::from_millis(490);

/// The time between two readings of a cluster node's slots. No event reports that a migration begins.
const SLOT_CHECK_INTERVAL: Span = Span::from_millis(490);

/// How often to wake a server that an acknowledgement does not wake, while replies wait.
const ACK_POLL_INTERVAL: Span = Span::MILLISECOND;

impl State {
    /// Tells the arbiter whether long leases can be confirmed now.
    pub(crate) fn update_lease_limit(&mut self, now: Moment) {
        self.arbiter.limit_leases(self.quorum.lease_limit(now));
    }
}

/// Surveys the replicas if that is due, and on a primary sends the replies that they have confirmed.
pub(super) fn update(ctx: &WriteCtx) {
    let Some(mut state) = state::borrow() else { return };
    if ctx.flags().is_loading() {
        return;
    }

    let needs_full_sync =
        std::mem::take(&mut state.failover.resync.is_due) && state.failover.resync.could_resume(ctx);
    drop(state);

    if needs_full_sync {
        force_full_sync(ctx);
    }

    state::with(|state| {
        let now = clock().now();

        if state.failover.majority.next_survey <= now {
            survey(ctx, state, now);
        }
        if state.quorum.is_primary() {
            check_slots(ctx, state, now);
            update_primary(ctx, state, now);
        }

        state.logger.condition_checked(ctx, &state.quorum, now);
    });
}

/// Makes sure that this server's next sync is a full one.
///
/// The server calls the module back while it changes its replication id, so the state must not be borrowed.
fn force_full_sync(ctx: &WriteCtx) {
    state::with(|state| state.failover.resync.is_forcing = true);
    let is_forced = resync::force(ctx, is_primary());

    state::with(|state| {
        state.failover.resync.is_forcing = false;
        state.failover.resync.is_awaited |= is_forced;
    });
}

/// Rule 15: tells the quorum of a cluster node its slots, right after a promotion and from time to time.
fn check_slots(ctx: &QueryCtx, state: &mut State, now: Moment) {
    if !cluster::is_enabled() || (state.quorum.knows_slots() && now < state.failover.majority.next_slot_check)
    {
        return;
    }
    state.failover.majority.next_slot_check = now.plus(SLOT_CHECK_INTERVAL);

    let failed = state.quorum.note_slots(cluster::own_slots(ctx), now);
    state.fail(failed, &Outcome::Fault(Fault::NoMajority), now);
}

/// Handles the replicas' acknowledgements, and adapts the filter, the timer and the arbiter to the result.
fn update_primary(ctx: &WriteCtx, state: &mut State, now: Moment) {
    if state.awaits_acks()
        && let Some(offsets) = replication::offsets(ctx)
    {
        let acks = screen_acks(ctx, state, &offsets, now);
        confirm_replies(state, offsets.written, &acks, now);
        request_acks(ctx, state, offsets.written, now);
    }

    state.update_command_filter();
    state.update_lease_limit(now);

    if state.quorum.waiting_count() > 0 && acks::need_polling(ctx) {
        timers().schedule(Some(now.plus(ACK_POLL_INTERVAL)), false, now);
    }

    // No waiter can be granted here. Their clients may find a primary that has a majority.
    if let Err(refusal) = state.quorum.admit(now)
        && !state.arbiter.queues().is_empty()
    {
        state.arbiter.dismiss_all(&Outcome::Fault(fault_of(refusal)), now);
        timers().drain_before_sleep();
    }
}

/// Reads the state of the replication from INFO.
fn survey(ctx: &WriteCtx, state: &mut State, now: Moment) {
    let connections = links::connections(ctx);
    state.failover.majority.may_be_syncing = connections.iter().any(Connection::is_syncing);

    let is_quiet = state.quorum.is_primary()
        && connections.len() == usize::from(state.quorum.settings().replicas)
        && connections.iter().all(|connection| connection.state == LinkState::Online);
    state.failover.majority.next_survey =
        now.plus(if is_quiet { QUIET_SURVEY_INTERVAL } else { SURVEY_INTERVAL });

    // If this server may not give a full sync, the filter refuses it. But a PSYNC that the server postpones can get past.
    let is_syncing_replica =
        |connection: &Connection| connection.address.is_some() && connection.is_syncing();
    if !state.quorum.may_give_full_sync() && connections.iter().any(is_syncing_replica) {
        inner_call::send(ctx, c"CLIENT", &[c"KILL", c"TYPE", c"replica"]);
    }

    note_links(ctx, state, &connections, now);
    note_skipped_writes(ctx, state, now);
}

/// Tells the quorum if this replica has skipped a write of its primary.
pub(crate) fn note_skipped_writes(ctx: &Ctx, state: &mut State, now: Moment) {
    state.quorum.forget_skipped_writes(now);

    if let Some(skipped) = state.failover.majority.skipped_writes.check(ctx)
        && !state.quorum.is_primary()
    {
        state.quorum.skipped_writes(now, skipped);
        state.logger.write_skipped(ctx, now);
    }
}

/// Tells the quorum which replicas are connected, and which of them are in a full sync.
pub(crate) fn note_links(ctx: &Ctx, state: &mut State, connections: &[Connection], now: Moment) {
    let full_syncs = links::full_syncs(ctx);
    let previous = std::mem::replace(&mut state.failover.majority.full_syncs, full_syncs);
    let has_full_sync_begun = full_syncs != previous && full_syncs > 0;

    if !state.quorum.is_primary() {
        return;
    }

    let mut links: Vec<Link<'_>> = connections
        .iter()
        .filter_map(|connection| {
            Some(Link { address: connection.address.as_deref()?, state: connection.state })
        })
        .collect();

    state.failover.majority.screening.survey(&mut links, now);
    state.quorum.survey(&links, has_full_sync_begun);
}

/// Passes the acknowledgements to the screening. Returns those that count: of replicas that are known to run the module.
fn screen_acks<'a>(
    ctx: &WriteCtx,
    state: &mut State,
    offsets: &'a replication::Offsets,
    now: Moment,
) -> Vec<Ack<'a>> {
    let mut acks = acks_of(offsets);

    if state.failover.majority.screening.has_unverified() {
        let has_one_passed = state.failover.majority.screening.hear(&acks, now);
        if has_one_passed {
            survey(ctx, state, now);
        }
    }

    acks.retain(|ack| state.failover.majority.screening.is_verified(ack.address));
    acks
}

/// Sends the replies that are confirmed, and fails those that won't be. `written` is this primary's own offset.
fn confirm_replies(state: &mut State, written: u64, acks: &[Ack<'_>], now: Moment) {
    let round = state.quorum.round(now, written, acks);
    let has_replies = !round.confirmed.is_empty() || !round.failed.is_empty();
    state.confirm(round.confirmed, now);

    if !round.failed.is_empty() {
        state.fail(round.failed, &Outcome::Fault(fault_of(round.refusal)), now);
    }

    // After the server's tick, no drain may follow that would do this.
    if has_replies {
        state.wake_readers();
    }

    state.failover.majority.is_ask_due |= round.must_ask;
}

/// Sends what is due to the replicas: the beacon, and a request to acknowledge. If a replica is unverified, that
/// request is a challenge.
fn request_acks(ctx: &WriteCtx, state: &mut State, written: u64, now: Moment) {
    // The server aborts if something is replicated while it is paused.
    if Ctx::must_not_replicate() {
        return;
    }

    state.failover.majority.is_ask_due |= beacon::send_if_due(ctx, state, now);

    let screening = &mut state.failover.majority.screening;
    let must_ask = std::mem::take(&mut state.failover.majority.is_ask_due) || screening.is_challenge_due(now);

    if must_ask && screening.has_unverified() {
        replication::send_getack_in_transaction(ctx);
        screening.challenged(written, now);
    } else if must_ask {
        acks::request(ctx);
    } else if state.quorum.waiting_count() > 0 {
        acks::hurry(ctx);
    }
}

/// Looks for answers to challenges before the next acknowledgement replaces them. If other clients send WAIT, both can
/// arrive together every time.
pub(crate) fn read_answers(ctx: &QueryCtx, state: &mut State) {
    if let Some(offsets) = replication::offsets(ctx)
        && state.failover.majority.screening.hear(&acks_of(&offsets), clock().now())
    {
        state.schedule_survey();
    }
}

fn acks_of(offsets: &replication::Offsets) -> Vec<Ack<'_>> {
    offsets.replicas.iter().map(|replica| Ack { address: &replica.address, offset: replica.offset }).collect()
}
