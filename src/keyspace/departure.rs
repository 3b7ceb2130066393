//! Locks that left their key without a command of the module, until it is clear why.
//!
//! When a value of ours leaves its key, the server first calls `unlink` with the value alive. Most often it then tells
//! why, by an event that names the very string of the key. When it tells nothing, another value has replaced the lock.

use crate::ffi::Ctx;
use crate::ffi::main_thread::MainThread;
use crate::ffi::string::{OwnedStr, Str};
use redislock_core::{Db, Lock};
use std::collections::BTreeSet;

static LAST: MainThread<Option<Departure>> = MainThread::new(None);

/// The places in memory of locks that were encoded since the server's last tick. MIGRATE encodes a lock, and deletes it
/// then.
static ENCODED: MainThread<BTreeSet<usize>> = MainThread::new(BTreeSet::new());

/// How many of them are noted: more than one MIGRATE moves, and less than a dump writes.
const ENCODED_MAX: usize = 1_000;

pub(crate) struct Departure {
    /// Known from Redis 7.0 on.
    pub(crate) db: Option<Db>,
    name: OwnedStr,
    pub(crate) lock: Lock,
    /// The server would still have found it.
    pub(crate) is_alive: bool,
    /// It was encoded right before.
    pub(crate) is_moved: bool,
}

impl Departure {
    pub(crate) fn name(&self) -> Str<'_> {
        self.name.as_str()
    }
}

/// A lock has left its key. Returns the one before, if nothing told why that left.
pub(crate) fn note(db: Option<Db>, name: Str<'_>, lock: &Lock, is_alive: bool) -> Option<Departure> {
    let is_moved = ENCODED.borrow().remove(&place(lock));
    let departure = Departure { db, name: OwnedStr::hold(name), lock: lock.clone(), is_alive, is_moved };
    LAST.borrow().replace(departure)
}

/// The lock that an event speaks of, if it left its key last.
pub(crate) fn explained(ctx: Ctx<'_>, name: Str<'_>) -> Option<Departure> {
    let departure = LAST.borrow().take_if(|departure| departure.name.is(name))?;
    Some(Departure { db: departure.db.or_else(|| Some(ctx.db())), ..departure })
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
pub(crate) fn unexplained() -> Option<Departure> {
    LAST.borrow().take()
}

/// No MIGRATE is under way at a tick of the server.
pub(crate) fn forget_encoded() {
    ENCODED.borrow().clear();
}
