//! The methods of a driver's event loop. The coordinator performs no I/O, so the driver polls it for commands to send,
//! and reports replies, failures and the time.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use redis::Value;

use super::Coordinator;
use crate::events::Event;
use crate::lock::Input;
use crate::time::Moment;
use crate::transmit::{Delivery, Transmit};
use crate::votes::Vote;

/// # Driving it
impl Coordinator {
    /// Returns the next commands to send. Each node must receive its commands in this order.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.transmits.pop_front()
    }

    /// Returns the next event. Events accumulate until you take them.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.cx.events.pop_front()
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout), or [`Moment::NEVER`] if no timer is set.
    pub fn poll_timeout(&self) -> Moment {
        let locks = self.timers.first().map_or(Moment::NEVER, |(at, _)| *at);
        locks.min(self.cleanups.wake_at()).min(self.probes.wake_at())
    }

    /// Runs the timers that are due, such as renewals. Calling it early is harmless.
    pub fn handle_timeout(&mut self, now: Moment) {
        self.set_time(now);

        let due = self.timers.iter().take_while(|(at, _)| *at <= self.cx.now);
        for lock in due.map(|(_, lock)| *lock).collect::<Vec<_>>() {
            self.step(lock, Input::Time);
        }
        self.send_due_cleanups();
        self.transmits.extend(self.probes.take_due(&mut self.cx));
    }

    /// Takes the replies to a transmit: one for each command, with errors as [`Value::ServerError`].
    ///
    /// They may come in any order, late or twice. If they don't come within [`Transmit::timeout`], call
    /// [`handle_failure`](Self::handle_failure).
    pub fn handle_replies(&mut self, transmit: &Transmit, replies: Vec<Value>, now: Moment) {
        self.handle_delivery(transmit, Delivery { replies: Ok(replies), sent: 1, lease_start: None }, now);
    }

    /// Reports that a transmit got no replies, for example because it timed out. The coordinator assumes that its
    /// commands may still run.
    pub fn handle_failure(&mut self, transmit: &Transmit, why: impl fmt::Display, now: Moment) {
        let replies = Err(Vote::Unreachable(why.to_string()));
        self.handle_stray(transmit, now);
        self.handle_delivery(transmit, Delivery { replies, sent: 1, lease_start: None }, now);
    }

    /// Sets the time of day, from which the coordinator proposes fencing tokens.
    ///
    /// This is optional. It saves a round trip for each lock over several nodes, and a wrong time only costs that round
    /// trip.
    pub fn set_wall_clock(&mut self, time: SystemTime) {
        self.cx.wall = time.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros() as u64);
    }
}
