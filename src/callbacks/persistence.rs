//! What the module does when the server writes or loads a dump or the AOF.

use super::key_events::is_loading;
use crate::ffi::callbacks::{AuxData, LoadProgress};
use crate::ffi::{Ctx, detached, events};
use crate::keyspace::{loading, removal, restore};
use crate::server::{clock, import, quarantine, resync, role, settings};
use crate::step::submit;
use crate::waiting::inbox::Message;
use crate::waiting::timers;
use crate::{drain, state};
use redislock_core::record::{DecodeError, Timing, decode_lock, encode_lock, encode_records};
use redislock_core::{DeferredEvent, Fault, Fence, KeyBuf, Lock, Outcome};

pub(super) fn loading() {
    restore::forget(None);
    loading::begin();
    resync::loading(events::is_full_sync());

    if let Some(mut state) = state::borrow() {
        let failed = state.quorum.loading();
        state.fail(failed, &Outcome::Fault(Fault::NoMajority), clock::now().0.at);
    }
}

impl LoadProgress for super::Module {
    fn keys_read(&self) {
        loading::correct_last();
    }

    fn swapped_in(&self) {
        loading::finish();
    }
}

pub(super) fn loaded(ctx: Ctx<'_>, is_aof: bool) {
    quarantine::loaded(ctx, is_aof);
    loading::finish();
    submit(Message::DeferredEvent(DeferredEvent::Database(None)));
    if restore::has_lost() || quarantine::unrecorded().is_some() {
        timers::drain_before_sleep();
    }
}

pub(super) fn load(key: Option<KeyBuf>, bytes: &[u8]) -> Result<Lock, DecodeError> {
    let is_loading = is_loading();
    let is_transfer = if is_loading {
        events::is_full_sync()
    } else {
        // RESTORE. A replica gets it from its primary, followed by records with the deadlines that the primary chose.
        !role::is_primary() || arrives_with_its_slot(key.as_ref())
    };

    let lock = decode_lock(bytes, clock::timing(is_transfer))?;
    let fence = lock.iter().map(|(_, lease)| lease.fence).max().unwrap_or_default();

    let is_from_a_client = !is_loading && !is_transfer;
    if is_from_a_client && is_far_ahead(fence) {
        return Err(DecodeError::Invalid("fence: it is more than a day ahead of this server's clock"));
    }
    raise(fence);

    if is_loading && let Some(key) = key {
        loading::decoded(key);
    }
    Ok(lock)
}

pub(super) fn too_new(key: Option<KeyBuf>) {
    if role::is_primary() && !is_loading() && arrives_with_its_slot(key.as_ref()) {
        drain::cancel_import();
    }
}

pub(super) fn save(lock: &Lock) -> Vec<u8> {
    removal::encoded(lock);
    encode_lock(lock, timing_of_dumps())
}

pub(super) fn rewrite(lock: &Lock) -> Vec<Vec<u8>> {
    encode_records(lock, last_fence(), timing_of_dumps()).collect()
}

pub(super) fn aux_data() -> AuxData {
    let timing = timing_of_dumps();
    AuxData {
        // With something to remember, every dump needs the module. So a replica without it never comes online, and
        // confirms nothing.
        fence: last_fence().get().max(settings::REPLICAS.is_on().into()),
        quarantine: quarantine::last_recorded(),
        lost: restore::copies(|lock| encode_lock(lock, timing)),
    }
}

pub(super) fn load_aux_data(aux_data: AuxData) -> Result<(), DecodeError> {
    let fence = Fence::new(aux_data.fence).ok_or(DecodeError::Invalid("fence counter"))?;
    raise(fence);
    quarantine::recorded(aux_data.quarantine);
    for (key, bytes) in aux_data.lost {
        restore::taken(key, decode_lock(&bytes, clock::timing(events::is_full_sync()))?, true);
    }
    Ok(())
}

/// The server does not tell what a lock is encoded for. Whatever a child writes may go to a replica or move with its
/// slot, and in a cluster so may each payload. Elsewhere, DUMP gives the same bytes for as long as a lock is unchanged.
fn timing_of_dumps() -> Timing {
    clock::timing(role::is_cluster() || detached::with(|ctx| ctx.flags().is_child()))
}

/// Whether a token is too high to be taken from a client.
fn is_far_ahead(fence: Fence) -> bool {
    let now = clock::now().0;
    state::borrow().is_some_and(|state| fence > state.engine.counter.ceiling(now.wall_micros))
}

fn last_fence() -> Fence {
    state::borrow().map_or(Fence::default(), |state| state.engine.counter.last())
}

/// Takes note of a token that was loaded.
fn raise(fence: Fence) {
    if let Some(mut state) = state::borrow() {
        state.engine.counter.raise(fence);
    }
}

fn arrives_with_its_slot(key: Option<&KeyBuf>) -> bool {
    key.is_some_and(|key| import::is_elsewhere(key.as_key()))
}
