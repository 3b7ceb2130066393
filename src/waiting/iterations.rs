//! The subscription to the iterations of the event loop, in which blocked clients are answered.
//!
//! It costs each iteration a little, so it exists only while there are clients to answer.

use crate::ffi::event_loop;
use crate::ffi::main_thread::MainThread;

static WATCH: MainThread<Option<Watch>> = MainThread::new(None);

/// After how many ticks of the server without an answer, about a second, the subscription ends.
const QUIET_TICKS: u32 = 10;

struct Watch {
    /// Redis 6.2 has no such event.
    is_subscribed: bool,
    quiet_ticks: u32,
}

/// Subscribes, or keeps the subscription. Returns whether the event loop reports its iterations.
pub(crate) fn watch() -> bool {
    let mut watch = WATCH.borrow();
    let watch =
        watch.get_or_insert_with(|| Watch { is_subscribed: event_loop::watch_iterations(), quiet_ticks: 0 });

    watch.quiet_ticks = 0;
    watch.is_subscribed
}

/// Counts a tick of the server. Returns whether [`end_watch`] should be called, from a timer.
pub(crate) fn count_quiet_tick() -> bool {
    WATCH.borrow().as_mut().is_some_and(|watch| {
        watch.quiet_ticks += 1;
        watch.quiet_ticks >= QUIET_TICKS
    })
}

/// Ends the subscription if nobody was answered for a while. Returns whether it has ended one.
pub(crate) fn end_watch() -> bool {
    let ended = WATCH.borrow().take_if(|watch| watch.quiet_ticks >= QUIET_TICKS);
    let was_subscribed = ended.is_some_and(|watch| watch.is_subscribed);

    if was_subscribed {
        event_loop::ignore_iterations();
    }
    was_subscribed
}
