//! The keyspace events of one key, published when its transaction is over.

use crate::ffi::{Str, WriteCtx};
use redis_module::raw;
use redislock_core::Event;
use smallvec::SmallVec;
use std::ffi::CStr;

/// What happened to a key, in order. Nearly always there is one event.
#[derive(Default)]
pub(super) struct Events {
    events: SmallVec<Event, 8>,
}

impl Events {
    pub(super) fn add(&mut self, event: Event) {
        self.events.push(event);
    }

    pub(super) fn publish(&self, ctx: &WriteCtx, key: Str<'_>, is_deleted: bool) {
        for event in self.events.iter().copied().filter_map(name) {
            ctx.notify(raw::REDISMODULE_NOTIFY_MODULE, event, key);
        }

        if is_deleted {
            ctx.notify(raw::REDISMODULE_NOTIFY_GENERIC, c"del", key);
        }
    }
}

fn name(event: Event) -> Option<&'static CStr> {
    Some(match event {
        Event::Granted => c"lock.granted",
        Event::Reentered => c"lock.reentered",
        Event::Renewed => c"lock.renewed",
        Event::Released => c"lock.released",
        Event::Downgraded => c"lock.downgraded",
        Event::Fenced => c"lock.fenced",
        Event::Expired => c"lock.lapsed",
        Event::Revoked => c"lock.revoked",
        Event::Closed => c"lock.closed",
        Event::TtlCorrected | Event::Resent | Event::Recovered => return None,
    })
}
