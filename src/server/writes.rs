//! One question before every write of our own: would the server take a write from a client now?

use crate::ffi::Ctx;
use crate::ffi::inner_call;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writes {
    /// It would.
    Taken,
    /// Not now: too few good replicas, or a failed save.
    Refused,
    /// Nothing may be replicated now: a pause, a failover, a shutdown, or a dump that is being loaded.
    Paused,
    Replica,
    /// It is a node of a cluster that is down.
    ClusterDown,
}

impl Writes {
    /// Whether the module may undo what the server did by itself: replicas and the AOF hear of that even while the
    /// server refuses the writes of clients. From a replica, only its own AOF does.
    pub(crate) fn allows_restore(self) -> bool {
        self != Self::Paused
    }
}

pub(crate) fn ask(ctx: Ctx<'_>) -> Writes {
    let flags = ctx.flags();
    if flags.is_loading() || Ctx::must_not_replicate() {
        return Writes::Paused;
    }
    if !flags.is_primary() {
        return Writes::Replica;
    }
    if !inner_call::can_run_as_caller() {
        return ask_old_server(ctx);
    }
    match inner_call::probe_write(ctx).map_err(|error| error.raw_os_error()) {
        // EPERM: another node serves the slot of the empty key. This node accepts writes for its own slots.
        Ok(()) | Err(Some(libc::EPERM)) => Writes::Taken,
        Err(Some(libc::ENETDOWN | libc::EROFS)) => Writes::ClusterDown,
        Err(_) => Writes::Refused,
    }
}

/// Whether a script calls on a Redis 6.2 that sends scripts to replicas as they are, and not their effects. The rest of
/// the script would get lost there, too.
pub(crate) fn are_lost_in_scripts(ctx: Ctx<'_>) -> bool {
    !inner_call::can_run_as_caller()
        && ctx.flags().is_script()
        && inner_call::server_setting(ctx, c"lua-replicate-commands").is_some_and(|setting| setting == "no")
}

/// Redis 6.2 can't be probed. INFO and CONFIG tell the same; what can't be read counts as a refusal.
fn ask_old_server(ctx: Ctx<'_>) -> Writes {
    if ctx.flags().is_cluster() && !inner_call::cluster_is_up(ctx) {
        return Writes::ClusterDown;
    }
    if has_enough_replicas(ctx) && persists(ctx) { Writes::Taken } else { Writes::Refused }
}

/// Where `min-replicas-to-write` is set, whether so many are well.
fn has_enough_replicas(ctx: Ctx<'_>) -> bool {
    // INFO has this field only where the setting is in force.
    let good = ctx.server_info(c"replication", &[c"min_slaves_good_slaves"]).pop().flatten();
    let Some(good) = good.and_then(|good| good.parse::<u64>().ok()) else { return true };
    let wanted = inner_call::server_setting(ctx, c"min-replicas-to-write");
    wanted.and_then(|wanted| wanted.parse::<u64>().ok()).is_some_and(|wanted| good >= wanted)
}

/// Whether no failed save or AOF write makes the server refuse writes.
fn persists(ctx: Ctx<'_>) -> bool {
    let fields = [c"rdb_last_bgsave_status", c"aof_enabled", c"aof_last_write_status"];
    let fields = ctx.server_info(c"persistence", &fields);
    let [dump, aof, log] =
        [0, 1, 2].map(|index| fields.get(index).and_then(Option::as_deref).unwrap_or("ok"));
    let setting = |name| inner_call::server_setting(ctx, name);
    let dump_stops = dump != "ok"
        && setting(c"stop-writes-on-bgsave-error").is_none_or(|setting| setting == "yes")
        && setting(c"save").is_none_or(|setting| !setting.is_empty());
    let log_stops = aof == "1" && log != "ok";
    !dump_stops && !log_stops
}
