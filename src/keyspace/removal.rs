//! Locks that left their key without a command of the module, until it is clear why.
//!
//! When a value of ours leaves its key, the server first calls `unlink` with the value alive. Most often it then tells
//! why, by an event that names the very string of the key. When it tells nothing, another value has replaced the lock.

use crate::ffi::Ctx;
use crate::ffi::main_thread::MainThread;
use crate::ffi::string::{OwnedStr, Str};
use redislock_core::{Db, Lock};
use std::collections::BTreeSet;

static LAST: MainThread<Option<Removal>> = MainThread::new(None);

/// The places in memory of locks that were encoded since the server's last tick. MIGRATE encodes a lock, and deletes it
/// then.
static ENCODED: MainThread<BTreeSet<usize>> = MainThread::new(BTreeSet::new());

/// How many of them are noted: more than one MIGRATE moves, and less than a dump writes.
const ENCODED_MAX: usize = 1_000;

pub(crate) struct Removal {
    /// Known from Redis 7.0 on.
    pub(crate) db: Option<Db>,
    name: OwnedStr,
    pub(crate) lock: Lock,
    /// The server would still have found it.
    pub(crate) is_alive: bool,
    /// It was encoded right before.
    pub(crate) is_moved: bool,
}

impl Removal {
    pub(crate) fn name(&self) -> Str<'_> {
        self.name.as_str()
    }
}

/// A lock has left its key. Returns the one before, if nothing told why that left.
pub(crate) fn record(db: Option<Db>, name: Str<'_>, lock: &Lock, is_alive: bool) -> Option<Removal> {
    let is_moved = ENCODED.borrow().remove(&place(lock));
    let removal = Removal { db, name: OwnedStr::hold(name), lock: lock.clone(), is_alive, is_moved };
    LAST.borrow().replace(removal)
}

/// The lock that an event speaks of, if it left its key last.
pub(crate) fn explained(ctx: Ctx<'_>, name: Str<'_>) -> Option<Removal> {
    let removal = LAST.borrow().take_if(|removal| removal.name.is(name))?;
    Some(Removal { db: removal.db.or_else(|| Some(ctx.db())), ..removal })
}

/// A lock is encoded for a dump.
pub(crate) fn encoded(lock: &Lock) {
    let mut encoded = ENCODED.borrow();
    if encoded.len() < ENCODED_MAX {
        encoded.insert(place(lock));
    }
}

fn place(lock: &Lock) -> usize {
    std::ptr::from_ref(lock).addr()
}

/// The lock that left its key last, if nothing told why until now.
pub(crate) fn unexplained() -> Option<Removal> {
    LAST.borrow().take()
}

/// No MIGRATE is under way at a tick of the server.
pub(crate) fn forget_encoded() {
    ENCODED.borrow().clear();
}
