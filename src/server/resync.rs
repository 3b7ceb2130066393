//! Makes this replica get a full sync, where it may have forgotten what it once acknowledged.
//!
//! A primary takes a partial resync as proof that the replica has nothing that it lacks. A new replication id makes
//! every primary refuse one. If the id can't be changed, the server stops: it would otherwise vouch for lost grants.

use super::{links, role};
use crate::ffi::{Ctx, inner_call, replication};
use std::ffi::{CStr, CString};
use std::sync::atomic::{AtomicBool, Ordering};

static HAS_LOADED_FILE: AtomicBool = AtomicBool::new(false);

/// Whether the changes of role that the server reports now are those of [`force`].
static IS_FORCING: AtomicBool = AtomicBool::new(false);

/// Whether a full sync was forced, and has not begun yet.
static IS_AWAITED: AtomicBool = AtomicBool::new(false);

/// The server begins to load a dump or the AOF.
pub(crate) fn loading(is_full_sync: bool) {
    HAS_LOADED_FILE.store(!is_full_sync, Ordering::Relaxed);

    if is_full_sync {
        IS_AWAITED.store(false, Ordering::Relaxed);
    }
}

pub(crate) fn promoted() {
    IS_AWAITED.store(false, Ordering::Relaxed);
}

/// Whether this server has a position in a replication stream, from which it could resume.
pub(crate) fn could_resume(ctx: Ctx<'_>) -> bool {
    let offset = links::number(ctx, c"replication", c"master_repl_offset").unwrap_or(0);
    HAS_LOADED_FILE.load(Ordering::Relaxed) || offset > 0
}

pub(crate) fn is_forcing() -> bool {
    IS_FORCING.load(Ordering::Relaxed)
}

/// Gives a replica a new replication id. Call this from a timer, before the replica has connected.
pub(crate) fn force(ctx: Ctx<'_>) {
    let is_done = match role::is_cluster() {
        true if replication::primary_in_cluster(ctx).is_none() => return,
        false if role::is_primary() => return,
        // A cluster refuses REPLICAOF. Its node takes the id over when it first follows its primary, after this timer.
        true => role::is_primary() && inner_call::send(ctx, c"DEBUG", &[c"CHANGE-REPL-ID"]).is_some(),
        false => [c"REPLICAOF", c"SLAVEOF"].into_iter().any(|command| leave_and_return(ctx, command)),
    };

    if !is_done {
        let command = if role::is_cluster() { "DEBUG" } else { "REPLICAOF" };
        stop(ctx, &format!("the server does not run {command} for the module"));
    }

    IS_AWAITED.store(true, Ordering::Relaxed);
    ctx.log(
        c"notice",
        "redislock: this replica asks for a full sync, since it may have acknowledged more than it has",
    );
}

fn leave_and_return(ctx: Ctx<'_>, command: &CStr) -> bool {
    let primary = ctx.server_info(c"replication", &[c"master_host", c"master_port"]);
    let primary: Vec<CString> =
        primary.into_iter().flatten().filter_map(|word| CString::new(word).ok()).collect();
    let [host, port] = &primary[..] else { return false };

    IS_FORCING.store(true, Ordering::Relaxed);
    let is_done = inner_call::send(ctx, command, &[c"NO", c"ONE"]).is_some()
        && inner_call::send(ctx, command, &[host, port]).is_some();
    IS_FORCING.store(false, Ordering::Relaxed);

    is_done
}

/// Something has come from the primary. Stops the server if that is by a partial resync that it must not have had.
pub(crate) fn check(ctx: Ctx<'_>) {
    if IS_AWAITED.load(Ordering::Relaxed) {
        stop(ctx, "the server has resumed the replication anyway");
    }
}

fn stop(ctx: Ctx<'_>, why: &str) -> ! {
    let text = format!(
        "redislock: with the setting replicas, this replica needs a full sync, but {why}. \
         Start it without its dump and append-only file. The server stops."
    );

    ctx.log(c"warning", &text);
    std::process::exit(1);
}
