//! This replica's link to its primary, as INFO describes it.

use super::links::SILENT_AFTER;
use crate::ffi::string::decimal;
use crate::ffi::{QueryCtx, events, inner_call};
use crate::server::cluster;
use redislock_core::quorum::Uplink;
use std::ffi::CStr;

/// By how many seconds the silence at the last survey can be shorter than `repl-timeout` when that has closed the link.
const TIMEOUT_SLACK: u64 = 1;

/// The default of `cluster-node-timeout`, for a server that hides CONFIG.
const DEFAULT_NODE_TIMEOUT: u64 = 15_000;

/// What the last survey has found.
#[derive(Default)]
pub(crate) struct UplinkWatch {
    uplink: Uplink,
    /// For how many seconds nothing had arrived; `None` without a link.
    silence: Option<u64>,
    /// `cluster-node-timeout`; `None` if it must be read again.
    node_timeout: Option<u64>,
}

impl UplinkWatch {
    pub(crate) fn current(&self) -> Uplink {
        self.uplink
    }

    /// The server's settings may have changed.
    pub(crate) fn forget_settings(&mut self) {
        self.node_timeout = None;
    }

    /// Reads the link again, and returns the margin that a promotion needs now.
    pub(crate) fn survey(&mut self, ctx: &QueryCtx) -> u64 {
        let fields = ctx.server_info(
            c"replication",
            &[c"master_last_io_seconds_ago", c"master_sync_in_progress", c"master_link_status"],
        );
        let [silence, is_syncing, status] =
            [0, 1, 2].map(|index| fields[index].as_deref().unwrap_or_default());

        // The time is negative after the wall clock was set back.
        let silence = (status == "up").then(|| decimal(silence.as_bytes()).unwrap_or(0));
        let previous_silence = std::mem::replace(&mut self.silence, silence);

        // Under Sentinel, the stream has a message of each Sentinel every two seconds.
        self.uplink = match (silence, previous_silence) {
            (Some(..SILENT_AFTER), _) => Uplink::Alive,
            (Some(_), _) => Uplink::Silent,
            (None, _) if is_syncing == "1" => Uplink::Alive,
            (None, Some(silence)) if has_timed_out(ctx, silence) => Uplink::Silent,
            (None, None) if self.uplink == Uplink::Silent => Uplink::Silent,
            // A killed process can close its port last, and so accept the first attempt to reconnect. A handshake therefore
            // counts only from the next survey on. Until then, a living primary has no margin either.
            (None, Some(_)) => Uplink::Closed,
            (None, None) if is_in_handshake(ctx) => Uplink::Alive,
            (None, None) => Uplink::Closed,
        };

        if cluster::is_enabled() && (self.node_timeout.is_none() || !events::reports_settings()) {
            self.node_timeout = Some(setting(ctx, c"cluster-node-timeout").unwrap_or(DEFAULT_NODE_TIMEOUT));
        }

        self.uplink.margin(self.node_timeout)
    }
}

/// Whether the primary has accepted a new connection. It may keep a replica waiting there for its full sync, which INFO does not show.
fn is_in_handshake(ctx: &QueryCtx) -> bool {
    inner_call::link_state(ctx).is_some_and(|state| state == "handshake")
}

/// Whether this replica has closed the link itself, after so many seconds of silence.
fn has_timed_out(ctx: &QueryCtx, silence: u64) -> bool {
    silence > 0 && setting(ctx, c"repl-timeout").is_some_and(|timeout| silence + TIMEOUT_SLACK >= timeout)
}

fn setting(ctx: &QueryCtx, name: &CStr) -> Option<u64> {
    decimal(inner_call::server_setting(ctx, name)?.as_bytes())
}
