//! What the module does when the server calls. This is the list of all that the server can tell us.
//!
//! Most calls come in the middle of somebody else's command, where a write of ours would become part of that command.
//! So they only leave a note, and call for a drain in the same event-loop iteration.

mod connections;
mod info;
mod key_events;
mod persistence;
mod roles;
mod slots;

use crate::ffi::callbacks::{AuxData, Blocked, Purpose};
use crate::ffi::command_filter::Filtered;
use crate::ffi::info::Field;
use crate::ffi::{Callbacks, Ctx, Str};
use crate::keyspace::{removal, restore};
use crate::server::{quarantine, replay_rights, role};
use crate::step::catch_up;
use crate::waiting::{iterations, timers};
use crate::{drain, logging, majority, state};
use redislock_core::record::DecodeError;
use redislock_core::{Db, KeyBuf, Lock};
use std::ffi::CStr;

/// The module, as the server calls it.
pub(crate) struct Module;

impl Callbacks for Module {
    fn timer(&self, ctx: Ctx<'_>, purpose: Purpose) {
        drain::timer(ctx, purpose);
    }

    /// The drain comes after all that can make work for it.
    fn tick(&self, ctx: Ctx<'_>) {
        logging::users_loaded(ctx);
        restore::end_delay();
        removal::forget_encoded();
        catch_up();
        if role::is_cluster() {
            slots::look_for_moved_slots();
        }
        drain::overdue(ctx);
        if iterations::count_quiet_tick() {
            timers::drain_this_iteration();
        }
    }

    fn before_sleep(&self, ctx: Ctx<'_>) {
        timers::past_answers(true);
        drain::before_sleep(ctx);
        if let Some(mut state) = state::borrow() {
            state.clients.unblock_due();
        }
    }

    fn after_sleep(&self) {
        timers::past_answers(false);
    }

    fn before_command(&self, command: Filtered<'_>) {
        roles::before_command(command);
    }

    fn configured(&self, ctx: Ctx<'_>) -> Result<(), String> {
        majority::configure(ctx)
    }

    fn key_event(&self, ctx: Ctx<'_>, event: &[u8], key: Str<'_>) {
        key_events::key_event(ctx, event, key);
    }

    fn after_event(&self, ctx: Ctx<'_>) {
        drain::restore_locks(ctx);
    }

    fn unlinked(&self, db: Option<Db>, name: Str<'_>, lock: &Lock) {
        key_events::unlinked(db, name, lock);
    }

    fn flushed(&self, db: Option<Db>) {
        key_events::flushed(db);
    }

    fn swapped(&self, one: Db, other: Db) {
        key_events::swapped(one, other);
    }

    fn loading(&self, ctx: Ctx<'_>, is_aof: bool) {
        if is_aof {
            replay_rights::grant(ctx);
        }
        persistence::loading();
    }

    fn loaded(&self, ctx: Ctx<'_>, is_aof: bool) {
        replay_rights::revoke();
        persistence::loaded(ctx, is_aof);
    }

    fn closed(&self, client: u64) {
        connections::closed(client);
    }

    fn answer(&self, ctx: Ctx<'_>, client: Blocked) {
        connections::answer(ctx, client);
    }

    fn answered(&self, client: Blocked) {
        connections::answered(client);
    }

    fn unblocked(&self, ctx: Ctx<'_>, client: Blocked) {
        connections::unblocked(ctx, client);
    }

    fn disconnected(&self, client: Blocked) {
        connections::disconnected(client);
    }

    fn role_changed(&self, ctx: Ctx<'_>, is_primary: bool) {
        roles::role_changed(ctx, is_primary);
    }

    fn replica_changed(&self, ctx: Ctx<'_>, is_online: bool) {
        roles::replica_changed(ctx, is_online);
    }

    fn linked(&self) {
        quarantine::linked();
    }

    fn info(&self) -> Vec<(&'static CStr, Field)> {
        info::fields()
    }

    fn load(&self, key: Option<KeyBuf>, bytes: &[u8]) -> Result<Lock, DecodeError> {
        persistence::load(key, bytes)
    }

    fn too_new(&self, key: Option<KeyBuf>) {
        persistence::too_new(key);
    }

    fn save(&self, lock: &Lock) -> Vec<u8> {
        persistence::save(lock)
    }

    fn rewrite(&self, lock: &Lock) -> Vec<Vec<u8>> {
        persistence::rewrite(lock)
    }

    fn aux_data(&self) -> AuxData {
        persistence::aux_data()
    }

    fn load_aux_data(&self, aux_data: AuxData) -> Result<(), DecodeError> {
        persistence::load_aux_data(aux_data)
    }
}
