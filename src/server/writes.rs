//! Asks whether the server would accept a write from a client now. The module asks before it writes without a command.

use crate::ffi::api::is_redis_7_or_later;
use crate::ffi::{Ctx, QueryCtx, inner_call};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writes {
    Accepted,
    /// Not now: too few good replicas, or a failed save.
    Refused,
    /// Nothing may be replicated now: a pause, a failover, a shutdown, or a dump that is being loaded.
    Paused,
    /// The server is a replica.
    Replica,
    /// The server is a node of a cluster that is down.
    ClusterDown,
}

impl Writes {
    /// Whether the module may restore an evicted lock. The server replicates its evictions even while it refuses the
    /// writes of clients, so the restored lock must be replicated, too.
    pub(crate) fn allows_restore(self) -> bool {
        self != Self::Paused
    }
}

pub(crate) fn ask(ctx: &QueryCtx) -> Writes {
    let flags = ctx.flags();
    if flags.is_loading() || Ctx::must_not_replicate() {
        return Writes::Paused;
    }
    if !flags.is_primary() {
        return Writes::Replica;
    }
    if !is_redis_7_or_later() {
        return ask_old_server(ctx);
    }

    match inner_call::probe_write(ctx).map_err(|error| error.raw_os_error()) {
        // EPERM: another node serves the slot of the empty key. This node accepts writes for its own slots.
        Ok(()) | Err(Some(libc::EPERM)) => Writes::Accepted,
        Err(Some(libc::ENETDOWN | libc::EROFS)) => Writes::ClusterDown,
        Err(_) => Writes::Refused,
    }
}

/// Whether the caller is a script on a Redis 6.2 that replicates whole scripts instead of their effects. A replica would
/// not get the lock, nor the rest of the script.
#[inline]
pub(crate) fn are_lost_in_scripts(ctx: &QueryCtx) -> bool {
    !is_redis_7_or_later() && ctx.flags().is_script() && replicates_whole_scripts(ctx)
}

#[cold]
fn replicates_whole_scripts(ctx: &QueryCtx) -> bool {
    inner_call::server_setting(ctx, c"lua-replicate-commands").is_some_and(|setting| setting == "no")
}

/// Redis 6.2 can't be probed. INFO and CONFIG tell the same; what can't be read counts as a refusal.
fn ask_old_server(ctx: &QueryCtx) -> Writes {
    if ctx.flags().is_cluster() && !inner_call::cluster_is_up(ctx) {
        return Writes::ClusterDown;
    }

    if has_enough_replicas(ctx) && persists(ctx) { Writes::Accepted } else { Writes::Refused }
}

/// Whether `min-replicas-to-write` is met.
fn has_enough_replicas(ctx: &QueryCtx) -> bool {
    // INFO has this field only where the setting is in force.
    let good = ctx.server_info(c"replication", &[c"min_slaves_good_slaves"]).pop().flatten();
    let Some(good) = good.and_then(|good| good.parse::<u64>().ok()) else { return true };

    let wanted = inner_call::server_setting(ctx, c"min-replicas-to-write");
    wanted.and_then(|wanted| wanted.parse::<u64>().ok()).is_some_and(|wanted| good >= wanted)
}

/// Whether no failed save or AOF write makes the server refuse writes.
fn persists(ctx: &QueryCtx) -> bool {
    let fields = [c"rdb_last_bgsave_status", c"aof_enabled", c"aof_last_write_status"];
    let fields = ctx.server_info(c"persistence", &fields);
    let [dump, aof, log] =
        [0, 1, 2].map(|index| fields.get(index).and_then(Option::as_deref).unwrap_or("ok"));

    let setting = |name| inner_call::server_setting(ctx, name);
    let dump_blocks = dump != "ok"
        && setting(c"stop-writes-on-bgsave-error").is_none_or(|setting| setting == "yes")
        && setting(c"save").is_none_or(|setting| !setting.is_empty());
    let log_blocks = aof == "1" && log != "ok";

    !dump_blocks && !log_blocks
}
