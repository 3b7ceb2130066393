//! The subscription to the iterations of the event loop, at whose end blocked clients are answered.
//!
//! It costs each iteration a little, so it exists only while there are clients to answer.

use crate::ffi::event_loop;

/// After how many ticks of the server without an answer the subscription ends. That is about a second.
const QUIET_TICKS: u32 = 10;

pub(super) struct Iterations {
    subscription: Option<Subscription>,
}

struct Subscription {
    /// Redis 6.2 has no such event.
    is_accepted: bool,
    quiet_ticks: u32,
}

impl Iterations {
    pub(super) const fn new() -> Self {
        Self { subscription: None }
    }

    /// Subscribes, or keeps the subscription. Returns whether the event loop reports its iterations.
    pub(super) fn subscribe(&mut self) -> bool {
        let subscription = self.subscription.get_or_insert_with(|| Subscription {
            is_accepted: event_loop::watch_iterations(),
            quiet_ticks: 0,
        });

        subscription.quiet_ticks = 0;
        subscription.is_accepted
    }

    /// Counts a tick of the server. Returns whether the subscription should end, which only a timer may do.
    pub(super) fn count_tick(&mut self) -> bool {
        self.subscription.as_mut().is_some_and(|subscription| {
            subscription.quiet_ticks += 1;
            subscription.quiet_ticks >= QUIET_TICKS
        })
    }

    /// Ends the subscription if nobody was answered for a while. Returns whether the event loop stops reporting.
    pub(super) fn unsubscribe_if_quiet(&mut self) -> bool {
        let ended = self.subscription.take_if(|subscription| subscription.quiet_ticks >= QUIET_TICKS);
        let was_accepted = ended.is_some_and(|subscription| subscription.is_accepted);

        if was_accepted {
            event_loop::ignore_iterations();
        }
        was_accepted
    }
}
