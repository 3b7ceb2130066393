//! Whether this replica's primary may still run, as far as INFO shows.

use crate::ffi::string::decimal;
use crate::ffi::{QueryCtx, inner_call};

/// By how many seconds the silence at the last survey can be shorter than `repl-timeout` when that has closed the link.
const TIMEOUT_SLACK: u64 = 1;

/// What the last survey has found.
#[derive(Default)]
pub(crate) struct UplinkWatch {
    /// For how many seconds nothing had arrived; `None` without a link.
    silence: Option<u64>,
    /// Whether this replica has closed the last link itself.
    has_timed_out: bool,
}

impl UplinkWatch {
    /// Reads the link again. Returns `false` if the primary has closed it, or there has been none.
    pub(crate) fn primary_may_run(&mut self, ctx: &QueryCtx) -> bool {
        let fields = ctx.server_info(
            c"replication",
            &[c"master_last_io_seconds_ago", c"master_sync_in_progress", c"master_link_status"],
        );
        let [silence, is_syncing, status] =
            [0, 1, 2].map(|index| fields[index].as_deref().unwrap_or_default());

        // The time is negative after the wall clock was set back.
        let silence = (status == "up").then(|| decimal(silence.as_bytes()).unwrap_or(0));
        let previous_silence = std::mem::replace(&mut self.silence, silence);

        if let (None, Some(silence)) = (silence, previous_silence) {
            self.has_timed_out = has_timed_out(ctx, silence);
        }

        // A killed process can close its port last, and so accept the first attempt to reconnect. A handshake therefore
        // counts only from the next survey on.
        silence.is_some()
            || is_syncing == "1"
            || self.has_timed_out
            || (previous_silence.is_none() && is_in_handshake(ctx))
    }
}

/// Whether the primary has accepted a new connection. It may keep a replica waiting there for its full sync, which INFO does not show.
fn is_in_handshake(ctx: &QueryCtx) -> bool {
    inner_call::link_state(ctx).is_some_and(|state| state == "handshake")
}

/// Whether this replica has closed the link itself, after `silence` seconds in which nothing arrived.
fn has_timed_out(ctx: &QueryCtx, silence: u64) -> bool {
    let timeout = || decimal(inner_call::server_setting(ctx, c"repl-timeout")?.as_bytes());

    silence > 0 && timeout().is_some_and(|timeout| silence + TIMEOUT_SLACK >= timeout)
}
