//! Finds waiters whose slot has moved to another node of the cluster.

use crate::state;
use crate::step::submit;
use crate::waiting::inbox::Message;
use redislock_core::DeferredEvent;
use std::sync::atomic::{AtomicUsize, Ordering};

/// How many keys are looked at in a tick of the server, for slots that have moved.
const KEYS_A_TICK: usize = 500;

/// How many were looked at in this round.
static LOOKED_AT: AtomicUsize = AtomicUsize::new(0);

/// The server does not tell when a slot moves. Waiters of a slot that has gone are told so when their queue is looked
/// at: some queues a tick, one after the other, so that a node with many is not held up.
pub(super) fn look_for_moved_slots() {
    let Some(state) = state::borrow().filter(|state| !state.engine.queues().is_empty()) else { return };
    let from = LOOKED_AT.load(Ordering::Relaxed);
    let samples = state.engine.queues().samples().skip(from).take(KEYS_A_TICK);
    let deferred_events: Vec<DeferredEvent> = samples.map(|key| DeferredEvent::Key(key.to_buf())).collect();
    drop(state);
    LOOKED_AT
        .store(if deferred_events.len() < KEYS_A_TICK { 0 } else { from + KEYS_A_TICK }, Ordering::Relaxed);
    deferred_events.into_iter().map(Message::DeferredEvent).for_each(submit);
}
