//! When the module acts without a command: at the end of an event-loop iteration, and when a lease or a wait
//! ends.
//!
//! The functions here only say when. What is done then is in [`drain`](crate::drain).

use crate::ffi::callbacks::Purpose;
use crate::ffi::main_thread::MainThread;
use crate::ffi::timer::Timer;
use crate::ffi::{Ctx, detached, event_loop};
use crate::keyspace::restore;
use crate::server::clock;
use crate::waiting::clients::Clients;
use crate::waiting::iterations;
use redislock_core::{Engine, Millis};

static TIMERS: MainThread<Timers> = MainThread::new(Timers {
    iteration: None,
    deadline: None,
    is_early: false,
    is_firing: false,
    is_late: false,
    is_awake: false,
    is_past_answers: true,
    not_before: Millis(0),
});

struct Timers {
    /// Fires in this event-loop iteration.
    iteration: Option<Timer>,
    /// Fires at the earliest deadline, which is this.
    deadline: Option<(Timer, Millis)>,
    /// The last deadline timer fired too early. The wall clock was set back while the server went through its timers:
    /// it would fire a new one at once, again and again. So none is set before the server's next tick.
    is_early: bool,
    /// The callback of a timer runs now. If the callback sets a new timer, and the time of that one comes before the
    /// callback ends, Redis 6.2 computes a wrong time for the new timer and fires it days later.
    is_firing: bool,
    /// The timer of this event-loop iteration was therefore set to fire later.
    is_late: bool,
    /// The event loop was told not to sleep before the timer of this event-loop iteration.
    is_awake: bool,
    /// The event loop may have looked at unblocked clients in this event-loop iteration already. Their next commands run after that.
    is_past_answers: bool,
    /// Until then the server need not be asked again whether it takes writes.
    not_before: Millis,
}

/// How long to wait before the server is asked again whether it takes writes, in milliseconds.
const ASK_AGAIN: u64 = 5;

/// How long a callback of a timer may take at most after it has set another one, in milliseconds.
const AFTER_CALLBACK: u64 = 2;

/// How often to look whether a connection has closed that a lease is bound to, in milliseconds, on a server whose event
/// loop can't be woken. It would sleep on for up to a tenth of a second.
const LOOK: u64 = 3;

impl Timers {
    /// Sets the timer of this event-loop iteration anew.
    fn start_iteration_timer(&mut self, ctx: Ctx<'_>, is_late: bool) {
        if let Some(old) = self.iteration.take() {
            old.stop(ctx);
        }
        let millis = if is_late { AFTER_CALLBACK } else { 0 };
        self.iteration = Some(Timer::start(ctx, Purpose::Iteration, millis));
        self.is_late = is_late;
    }
}

/// Calls for a drain in this event-loop iteration.
pub(crate) fn drain_this_iteration() {
    let mut timers = TIMERS.borrow();
    let must_be_late = timers.is_firing && !event_loop::can_wake();
    if timers.iteration.is_some() && (must_be_late || !timers.is_late) {
        return;
    }
    detached::with(|ctx| timers.start_iteration_timer(ctx, must_be_late));
}

/// The same, where the event loop may be about to sleep.
pub(crate) fn drain_before_sleep() {
    drain_this_iteration();
    if !std::mem::replace(&mut TIMERS.borrow().is_awake, true) {
        event_loop::wake();
    }
}

/// As [`drain_before_sleep`], for what happens with every command: the event loop is woken only where it has to be.
pub(crate) fn drain_promptly() {
    if iterations::watch() && TIMERS.borrow().is_past_answers {
        drain_before_sleep();
    } else {
        drain_this_iteration();
    }
}

/// Sees to it that there is a drain when something is next to be done, and that waiters are answered in this event-loop iteration.
pub(crate) fn set(engine: &Engine, clients: &Clients, now: Millis) {
    if clients.has_due() {
        answer_this_iteration();
    }
    let mut due = match engine.has_work(now) || restore::has_work(now) {
        true => Some(now),
        false => engine.next_due().into_iter().chain(restore::next_due()).min(),
    };
    if engine.bindings() > 0 && !event_loop::can_wake() {
        let look = Millis(now.0 + LOOK);
        due = Some(due.map_or(look, |due| due.min(look)));
    }
    let not_before = TIMERS.borrow().not_before;
    match due.map(|due| due.max(not_before)) {
        None => {}
        Some(due) if due <= now => drain_this_iteration(),
        Some(due) => drain_at(due, now),
    }
}

/// Waiters are answered when the event loop says that it is about to sleep, or by a timer where it says nothing.
fn answer_this_iteration() {
    if !iterations::watch() {
        drain_this_iteration();
    } else if TIMERS.borrow().is_past_answers {
        event_loop::wake();
    }
}

fn drain_at(due: Millis, now: Millis) {
    let mut timers = TIMERS.borrow();
    if timers.is_early || timers.deadline.as_ref().is_some_and(|(_, set)| *set <= due) {
        return;
    }
    detached::with(|ctx| {
        if let Some((timer, _)) = timers.deadline.take() {
            timer.stop(ctx);
        }
        timers.deadline = Some((Timer::start(ctx, Purpose::Deadline, due.since(now)), due));
    });
}

pub(crate) fn fired(purpose: Purpose) {
    let mut timers = TIMERS.borrow();
    match purpose {
        Purpose::Deadline => {
            let due = timers.deadline.take().map(|(_, due)| due);
            timers.is_early = due.is_some_and(|due| clock::now().0.at < due);
        }
        Purpose::Iteration => timers.iteration = None,
    }
    timers.is_awake = false;
    timers.is_firing = true;
}

/// The callback of a timer ends.
pub(crate) fn done() {
    TIMERS.borrow().is_firing = false;
}

/// Allows deadline timers again after one fired too early. Returns whether one did.
pub(crate) fn resume() -> bool {
    std::mem::take(&mut TIMERS.borrow().is_early)
}

/// Stops both timers, since what they are for is done now. Never from the callback of a timer.
pub(crate) fn stop(ctx: Ctx<'_>) {
    let mut timers = TIMERS.borrow();
    timers.is_awake = false;
    let deadline = timers.deadline.take().map(|(timer, _)| timer);
    timers.iteration.take().into_iter().chain(deadline).for_each(|timer| timer.stop(ctx));
}

/// The server does not take writes now. It is asked again in a while.
pub(crate) fn hold_off(now: Millis) {
    let mut timers = TIMERS.borrow();
    if timers.not_before <= now {
        timers.not_before = Millis(now.0 + ASK_AGAIN);
    }
}

/// Whether the server was asked a moment ago, and does not take writes.
pub(crate) fn is_held_off(now: Millis) -> bool {
    now < TIMERS.borrow().not_before
}

/// The event loop looks at unblocked clients from now on, or may do so.
pub(crate) fn past_answers(is_past: bool) {
    TIMERS.borrow().is_past_answers = is_past;
}
