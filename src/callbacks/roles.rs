//! What the module does when this server becomes a primary or a replica, and when replicas come and go.

use crate::ffi::Ctx;
use crate::ffi::command_filter::Filtered;
use crate::ffi::detached;
use crate::keyspace::restore;
use crate::server::{links, planned_failover, quarantine, resync, role, settings};
use crate::step::Step;
use crate::waiting::timers;
use crate::{logging, majority, state};
use redislock_core::Outcome;

/// On REPLICAOF the server disconnects blocked clients before this event, while its flags still say primary. Newer
/// Valkey in a cluster leaves them blocked. A replica also gets the event when it is pointed to another primary.
pub(super) fn role_changed(ctx: Ctx<'_>, is_primary: bool) {
    if resync::is_forcing() {
        return;
    }

    role::set_primary(is_primary);

    if is_primary {
        promoted(ctx);
    } else {
        follows(ctx);
    }

    majority::watch_commands();
    majority::look_at_replicas();
    timers::drain_before_sleep();
}

fn promoted(ctx: Ctx<'_>) {
    resync::promoted();

    let heard = state::borrow().and_then(|mut state| {
        let heard = state.quorum.heard();
        state.quorum.promoted();
        heard
    });

    quarantine::promoted(ctx, heard, planned_failover::was_planned(ctx));
}

fn follows(ctx: Ctx<'_>) {
    quarantine::follows();

    let Some(mut step) = Step::begin(ctx, &[]) else { return };
    let now = step.now.at;

    let failed = step.state().quorum.follow();
    step.state().fail(failed, &Outcome::Unblocked, now);

    if step.state().quorum.needs_full_sync_from_next_primary() {
        majority::force_full_sync();
    }

    // The new primary has the locks that are away here, and does not send them again.
    restore::end_delay();
    step.restore_locks();
    step.engine().step_down(&Outcome::Unblocked, now);
    step.end();
}

/// A replica of this server has come online, or has left.
pub(super) fn replica_changed(ctx: Ctx<'_>, is_online: bool) {
    if settings::REPLICAS.is_on() {
        if let Some(mut state) = state::borrow().filter(|_| is_online) {
            state.quorum.greet_replica();
        }
        return majority::look_at_replicas();
    }

    if is_online {
        logging::replica_connected(ctx);

        if quarantine::is_enabled() {
            quarantine::announce();
            timers::drain_before_sleep();
        }
    }
}

/// The server is about to run a command, which may be one of replication.
pub(super) fn before_command(command: Filtered<'_>) {
    if !settings::REPLICAS.is_on() {
        return planned_failover::watch(&command);
    }

    if command.is(0, "REPLCONF") {
        majority::wake();
    } else if command.is(0, "PSYNC") || command.is(0, "SYNC") {
        majority::look_at_replicas();
        refuse_chained_sync(command);
    }
}

/// A replica gives no full sync to another replica. After any error that one would try again with SYNC, which backup
/// tools need. So its connection is closed, and it asks again a second later.
fn refuse_chained_sync(command: Filtered<'_>) {
    let is_allowed = state::borrow().is_none_or(|state| state.quorum.may_give_full_sync());
    if is_allowed || !command.is(0, "PSYNC") || command.is(3, "FAILOVER") {
        return;
    }

    detached::with(|ctx| {
        if links::would_sync_fully(ctx, command.word(1), command.word(2)) {
            logging::chained_sync_refused(ctx);
            command.rename(c"QUIT");
        }
    });
}
