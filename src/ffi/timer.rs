//! Timers of the server. Each fires once.

use super::api::required;
use super::callbacks::{Purpose, callbacks};
use super::context::{Ctx, Rights};
use super::rights::WriteCtx;
use super::shield::locked_shield;
use redis_module::raw;
use redislock_core::Span;
use std::ffi::c_void;
use std::ptr::{null_mut, without_provenance_mut};

/// A timer that has not fired yet.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Timer {
    id: raw::RedisModuleTimerID,
}

/// The longest timer, in milliseconds. Some servers store the microseconds until the next timer in 32 bits. After about
/// half an hour that overflows, and the event loop never sleeps. For longer times the module sets the timer again.
const LONGEST: i64 = 1_000_000;

impl Timer {
    /// Fires after this delay or earlier. Without a delay it fires in the same event-loop iteration.
    pub(crate) fn start(ctx: &Ctx, purpose: Purpose, delay: Span) -> Self {
        let period = i64::try_from(delay.as_millis()).unwrap_or(LONGEST).min(LONGEST);
        let data = without_provenance_mut(purpose as usize);

        // SAFETY: a living context; the data is a number.
        Self { id: unsafe { required!(RedisModule_CreateTimer)(ctx.raw(), period, Some(fired), data) } }
    }

    /// Stops the timer. Don't call this from the timer's own callback.
    pub(crate) fn stop(self, ctx: &Ctx) {
        // SAFETY: a living context. If the timer no longer exists, the call does nothing.
        unsafe { required!(RedisModule_StopTimer)(ctx.raw(), self.id, null_mut()) };
    }
}

unsafe extern "C" fn fired(ctx: *mut raw::RedisModuleCtx, data: *mut c_void) {
    // The timer's data is an index into this list.
    let purposes = [Purpose::Deadline, Purpose::Iteration];

    // SAFETY: the server's context for this callback.
    let ctx = unsafe { WriteCtx::from_raw(ctx) };

    locked_shield("timer", (), || callbacks().timer(&ctx, purposes[data.addr()]));
}
