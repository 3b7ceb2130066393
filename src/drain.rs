//! What happens without a command: waits and leases end, and locks are handed off.
//!
//! The server's events leave notes and grant nothing, since a write in the middle of another command would become part
//! of it. The drain grants: a timer calls it at the end of the same event-loop iteration, or at the earliest
//! deadline. It is the one place where the module writes without having been asked, so it asks the server first.

use crate::ffi::callbacks::Purpose;
use crate::ffi::{Ctx, event_loop};
use crate::keyspace::restore;
use crate::server::writes::{self, Writes};
use crate::server::{clock, import, quarantine};
use crate::step::{Step, catch_up};
use crate::waiting::{iterations, timers};
use crate::{majority, state};
use redislock_core::{Engine, Fault, Millis, Now, Outcome};

pub(crate) fn timer(ctx: Ctx<'_>, purpose: Purpose) {
    timers::fired(purpose);
    if iterations::end_watch() {
        timers::past_answers(true);
    }
    majority::work(ctx);
    drain(ctx);
    timers::done();
}

/// Does what timers have missed. They run on wall time, so a clock that is set back delays them.
pub(crate) fn overdue(ctx: Ctx<'_>) {
    majority::work(ctx);

    let now = clock::now().0.at;
    let was_early = timers::resume();
    let is_due = was_early
        || state::borrow().is_some_and(|state| {
            let is_over = state.engine.next_due().is_some_and(|due| due <= now);
            state.clients.has_due() || has_work(&state.engine, now) || is_over
        });
    if is_due && !timers::is_held_off(now) {
        timers::stop(ctx);
        drain(ctx);
    }
}

/// The server has just taken locks away. Where it can tell, they come back before its next command: that may begin a
/// failover, and then nothing can be written any more.
pub(crate) fn restore_locks(ctx: Ctx<'_>) {
    if restore::has_lost()
        && writes::ask(ctx).allows_restore()
        && let Some(mut step) = Step::begin(ctx, &[])
    {
        step.restore_locks();
        step.end();
    }
}

/// The server is about to write the AOF, and then to answer clients. Where it has just taken locks away, they come back
/// now: if it ended after a write of its deletions alone, they would be lost.
pub(crate) fn before_sleep(ctx: Ctx<'_>) {
    if restore::has_lost() {
        drain(ctx);
    }
}

/// A lock that arrives with its slot can't be read. A drain cancels the migration before the server sleeps.
pub(crate) fn cancel_import() {
    import::fail();
    timers::drain_before_sleep();
}

/// Does everything that is due, as far as the server lets us, and answers waiters.
fn drain(ctx: Ctx<'_>) {
    import::cancel_failed(ctx);
    catch_up();
    let now = clock::now().0;
    if must_write(now) {
        write(ctx, now.at);
    }
    if let Some(mut state) = state::borrow() {
        state.settle(now);
        if state.clients.has_due() && !event_loop::can_wake() {
            // A client that is gone by then is found before the event loop sleeps, and the next waiter is granted.
            timers::drain_this_iteration();
        }
        state.clients.unblock_due();
        timers::set(&state.engine, &state.clients, now.at);
    }
}

/// Ends the waits, reads and mailboxes that are over, which writes nothing. Returns whether there is more to do.
fn must_write(now: Now) -> bool {
    let Some(mut state) = state::borrow() else { return false };
    state.engine.expire_mailboxes(now.at);
    state.engine.end_hopeless_waits(now.at);
    has_work(&state.engine, now.at)
}

fn has_work(engine: &Engine, now: Millis) -> bool {
    engine.has_work(now) || restore::has_work(now) || quarantine::unrecorded().is_some()
}

fn write(ctx: Ctx<'_>, now: Millis) {
    if timers::is_held_off(now) && !restore::has_lost() {
        return;
    }
    let answer = writes::ask(ctx);
    let Some(mut step) = Step::begin(ctx, &[]) else { return };
    if answer.allows_restore() {
        step.restore_locks();
        quarantine::record(ctx);
    }
    match answer {
        Writes::Taken => step.end_leases_and_hand_off(),
        Writes::Refused | Writes::Paused => timers::hold_off(now),
        // A replica must not end a lease, though on Redis 6.2 its timers see expired keys.
        Writes::Replica => step.engine().step_down(&Outcome::Unblocked, now),
        Writes::ClusterDown => {
            step.engine().dismiss_all(&Outcome::Fault(Fault::ClusterDown), now);
            timers::hold_off(now);
        }
    }
    step.end();
}
