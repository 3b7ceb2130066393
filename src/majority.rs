//! Carries out the rules of [`redislock_core::quorum`] on a server with the setting `replicas`.
//!
//! One confirmation takes two iterations of the event loop:
//!
//! 1. Commands write their records and hold their answers back. A timer at the end of the iteration reads the offset of
//!    the replication stream, and asks the replicas to acknowledge.
//! 2. The command filter sees an acknowledgement, and sets the timer again. It reads the replicas' offsets, and sends the
//!    answers that a majority has.
//!
//! The filter only wakes the module, since any client can send the same words. The facts come from ROLE and INFO.

use crate::confirmation::fault_of;
use crate::ffi::main_thread::MainThread;
use crate::ffi::replication::{self, Signal};
use crate::ffi::{Ctx, command_filter, inner_call};
use crate::logging::{self, Condition};
use crate::server::links::{self, Connection};
use crate::server::{clock, quarantine, resync, role, settings};
use crate::state::{self, State};
use crate::waiting::timers;
use redislock_core::quorum::{Ack, Link, LinkState, Refusal};
use redislock_core::{Fault, Millis, Outcome};

/// How often the replicas' connections are looked at without a reason, in milliseconds.
const SURVEY_INTERVAL: u64 = 90;

static WORK: MainThread<Work> = MainThread::new(Work {
    is_resync_due: false,
    is_ask_due: false,
    next_survey: Millis(0),
    full_syncs: 0,
    has_delayed_acks: false,
    logged: None,
});

struct Work {
    /// Whether this server must make sure of a full sync, if it is a replica.
    is_resync_due: bool,
    /// Whether the replicas could not be asked to acknowledge, since the server was paused.
    is_ask_due: bool,
    next_survey: Millis,
    /// The server's count of full syncs at the last survey.
    full_syncs: u64,
    /// Valkey's replicas write without TCP_NODELAY. The second of two acknowledgements can then wait for 40 ms, unless
    /// the primary sends something.
    has_delayed_acks: bool,
    logged: Option<Condition>,
}

/// Checks the settings when the module is loaded, and puts them into force.
pub(crate) fn start(ctx: Ctx<'_>) -> Result<(), String> {
    // Such a replica may lack locks, and a cluster has no way to give it a full sync.
    if settings::REPLICAS.is_on() && role::is_cluster() && !role::is_primary() {
        return Err(
            "with the setting replicas, a replica in a cluster must load the module at its start".to_owned()
        );
    }

    configure(ctx)?;

    if settings::REPLICAS.is_on() {
        force_full_sync();
    }
    Ok(())
}

/// Checks the settings, and puts them into force.
pub(crate) fn configure(ctx: Ctx<'_>) -> Result<(), String> {
    settings::check_together()?;

    if settings::REPLICAS.is_on() {
        if inner_call::send(ctx, c"ROLE", &[]).is_none() {
            return Err("the setting replicas needs the command ROLE, which this server hides".to_owned());
        }

        let is_valkey = ctx.server_info(c"server", &[c"valkey_version"]).pop().flatten().is_some();
        WORK.borrow().has_delayed_acks = is_valkey;
    }

    let mut state = state::borrow().ok_or("another LOCK command runs")?;
    let (previous, current) = (state.quorum.settings(), settings::of_quorum());

    if previous != current {
        let failed = state.quorum.configure(current);
        state.fail(failed, &Outcome::Fault(Fault::NoMajority), clock::now().0.at);
    }

    if previous.replicas != current.replicas {
        // Without the setting, only this tells the replicas that their last beacon is void.
        quarantine::announce();
        WORK.borrow().full_syncs = links::full_syncs(ctx);
        look_at_replicas();
    }

    watch_commands();
    Ok(())
}

/// Registers the command filter if this server needs it in its present role, and removes it if not.
pub(crate) fn watch_commands() {
    let awaits_planned_failover = quarantine::is_enabled() && !role::is_primary();
    command_filter::set_enabled(settings::REPLICAS.is_on() || awaits_planned_failover);
}

/// Calls for a survey of the replicas, before another acknowledgement is counted.
pub(crate) fn look_at_replicas() {
    WORK.borrow().next_survey = Millis(0);
    timers::drain_before_sleep();
}

/// Calls for a new replication id, before this replica connects to its primary.
pub(crate) fn force_full_sync() {
    WORK.borrow().is_resync_due = true;
    timers::drain_before_sleep();
}

/// A replica may have acknowledged something.
pub(crate) fn wake() {
    if state::borrow().is_some_and(|state| state.quorum.has_work()) {
        timers::drain_promptly();
    }
}

/// Does what is due. Call this at most once in a callback of the server, and before that callback writes: only then
/// does the offset of the replication stream cover every write so far.
pub(crate) fn work(ctx: Ctx<'_>) {
    if !settings::REPLICAS.is_on() {
        return quarantine::send_beacon();
    }
    if ctx.flags().is_loading() {
        return;
    }

    let is_resync_due = std::mem::take(&mut WORK.borrow().is_resync_due);
    if is_resync_due && resync::could_resume(ctx) {
        resync::force(ctx);
    }

    let Some(mut state) = state::borrow() else { return };
    let now = clock::now().0.at;

    let is_survey_due = WORK.borrow().next_survey <= now;
    if is_survey_due {
        survey(ctx, &mut state, now);
    }

    if role::is_primary() {
        if state.quorum.has_work() {
            round(ctx, &mut state, now);
        }

        // Waiters could only be granted in vain. Their clients may find a primary that has a majority.
        if let Err(refusal) = state.quorum.admit(now)
            && !state.engine.queues().is_empty()
        {
            state.engine.dismiss_all(&Outcome::Fault(fault_of(refusal)), now);
            timers::drain_before_sleep();
        }
    }

    let condition = Condition::of(&state.quorum, now);
    if let Some(previous) = WORK.borrow().logged.replace(condition) {
        logging::condition_changed(ctx, previous, condition, state.quorum.quarantine(now));
    }
}

/// Tells the quorum which replicas are connected, and which of them are in a full sync.
fn survey(ctx: Ctx<'_>, state: &mut State, now: Millis) {
    let connections = links::connections(ctx);
    let is_syncing = |connection: &Connection| connection.state == LinkState::Syncing;

    let full_syncs = links::full_syncs(ctx);
    let previous = std::mem::replace(&mut WORK.borrow().full_syncs, full_syncs);
    let has_full_sync_begun = full_syncs != previous && full_syncs > 0;
    WORK.borrow().next_survey = Millis(now.0 + SURVEY_INTERVAL);

    if !state.quorum.may_give_full_sync() {
        // The filter refuses these. One can get past it if the server postpones its PSYNC.
        if connections.iter().any(|connection| connection.address.is_some() && is_syncing(connection)) {
            inner_call::send(ctx, c"CLIENT", &[c"KILL", c"TYPE", c"replica"]);
        }
        return;
    }

    let links: Vec<Link<'_>> = connections
        .iter()
        .filter_map(|connection| {
            Some(Link { address: connection.address.as_deref()?, state: connection.state })
        })
        .collect();

    // A full sync has begun and ended unseen, so it may have been that of any replica.
    if has_full_sync_begun && !connections.iter().any(is_syncing) {
        let suspects: Vec<Link<'_>> =
            links.iter().map(|link| Link { state: LinkState::Syncing, ..*link }).collect();
        state.quorum.survey(&suspects, true);
    }

    state.quorum.survey(&links, has_full_sync_begun);
}

/// Sends the answers that are confirmed, fails those that won't be, and asks the replicas about the rest.
fn round(ctx: Ctx<'_>, state: &mut State, now: Millis) {
    let Some(offsets) = replication::offsets(ctx) else { return };
    let acks: Vec<Ack<'_>> = offsets
        .replicas
        .iter()
        .map(|replica| Ack { address: &replica.address, offset: replica.offset })
        .collect();

    let round = state.quorum.round(now, offsets.written, &acks);
    let has_answers = !round.confirmed.is_empty() || !round.failed.is_empty();
    state.confirm(round.confirmed, now);

    if !round.failed.is_empty() {
        let refusal = state.quorum.admit(now).err().unwrap_or(Refusal::NoMajority);
        state.fail(round.failed, &Outcome::Fault(fault_of(refusal)), now);
    }
    if has_answers {
        // Where the server's tick has called, no drain may follow.
        state.wake_readers();
    }

    let mut work = WORK.borrow();
    work.is_ask_due |= round.must_ask;

    // The server aborts if something is replicated while it is paused.
    if Ctx::must_not_replicate() {
        return;
    }

    if let Some(beacon) = state.quorum.take_beacon(now) {
        replication::signal(Signal::Beacon(&beacon.encode()));
        work.is_ask_due = true;
    }

    if std::mem::take(&mut work.is_ask_due) {
        replication::signal(Signal::AskForAcks);
    } else if work.has_delayed_acks && state.quorum.waiting().len() > 0 {
        replication::signal(Signal::Ping);
    }
}
