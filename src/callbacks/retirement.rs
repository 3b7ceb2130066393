//! The setting `retire`: when the module stops storing data, and what INFO says is still in the way of removing it.
//!
//! A file or a replication stream is *plain* if it has nothing of the module, so that a server without it can load it.

use crate::ffi::callbacks::Field;
use crate::ffi::data_type::{self, AuxMode};
use crate::ffi::{Ctx, QueryCtx, value};
use crate::server::files::{self, Files};
use crate::server::settings::{self, RETIRE};
use crate::state::shared::{clock, keyspace_state, timers};
use crate::state::{self, State};
use redislock_core::quorum::Protection;
use std::ffi::CStr;

/// Puts the setting into force.
pub(super) fn configure(state: &mut State) {
    state.arbiter.set_retired(RETIRE.is_on());

    if RETIRE.is_on() {
        timers().drain_before_sleep();
    }
    if !settings::allow_plain_files() {
        state.persistence.files = Files::default();
    }
}

/// A quarantine that a previous primary has imposed has no setting that could turn its beacons off.
pub(super) fn tick() {
    if RETIRE.is_on() {
        state::with(|state| state.quorum.forget_imposed_quarantine(clock().now()));
    }
}

/// Whether the module has nothing to store any more, not even the token counter.
pub(super) fn is_complete(state: &State) -> bool {
    RETIRE.is_on()
        && matches!(state.quorum.protection(), Protection::None | Protection::Automatic)
        && value::count() + keyspace_state().evicted().count() == 0
}

pub(super) fn forked(ctx: &QueryCtx) {
    saving(ctx);

    if let Some(mut state) = state::borrow().filter(|_| RETIRE.is_on()) {
        let plain_at = saves_plain(&state).then(value::created);
        state.persistence.files.aof.begin_next(files::aof(ctx), plain_at);
    }
}

pub(super) fn saving(ctx: &QueryCtx) {
    if let Some(mut state) = state::borrow().filter(|_| RETIRE.is_on()) {
        let plain_at = saves_plain(&state).then(value::created);
        state.persistence.files.dump.begin_next(files::dump(ctx), plain_at);
    }
}

/// The fields of INFO. A server that is not retired has none.
pub(super) fn fields(ctx: &QueryCtx) -> Vec<(&'static CStr, Field)> {
    let Some(mut state) = state::borrow().filter(|_| RETIRE.is_on()) else { return Vec::new() };
    let created = value::created();

    // The context's AOF flag is off while the first rewrite runs, when a start would still load the old file.
    let [has_aof, is_saving] = persistence_flags(ctx, [c"aof_enabled", c"rdb_bgsave_in_progress"]);

    // The first dump appears only when its save ends, and has the data from when that save began.
    let dump = &mut state.persistence.files.dump;
    let is_dump_plain =
        dump.is_plain(files::dump(ctx), created) && !(is_saving && dump.may_appear_with_module_data(created));

    let flags = [
        (c"retired", true),
        (c"retire_needs_restart", data_type::aux_mode() == AuxMode::Always),
        (c"saves_plain", saves_plain(&state)),
        (c"dump_plain", is_dump_plain),
        (c"aof_plain", !has_aof || state.persistence.files.aof.is_plain(files::aof(ctx), created)),
    ];

    flags.into_iter().map(|(name, is_set)| (name, Field::Number(is_set.into()))).collect()
}

/// A flag that can't be read counts as set, which never makes a file look plain.
fn persistence_flags(ctx: &Ctx, names: [&CStr; 2]) -> [bool; 2] {
    let mut values = ctx.server_info(c"persistence", &names).into_iter();

    names.map(|_| values.next().flatten().is_none_or(|flag| flag != "0"))
}

fn saves_plain(state: &State) -> bool {
    is_complete(state) && data_type::aux_mode() != AuxMode::Always
}
