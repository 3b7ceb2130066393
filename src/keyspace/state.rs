//! What the module remembers about its keys between two steps. All of it concerns locks that leave their keys.

use super::encoded::EncodedLocks;
use super::eviction::evicted::EvictedLocks;
use super::eviction::expiries::Expiries;
use super::eviction::migrations::Migrations;
use super::unlinked::Unexplained;
use crate::ffi::OpenKey;
use crate::ffi::main_thread::MainThread;
use crate::server::replication::suspected_evictions::SuspectedEvictions;
use redislock_core::Db;
use std::cell::RefMut;
use std::sync::atomic::{AtomicBool, Ordering};

/// The parts, each of which is borrowed on its own.
///
/// Opening or deleting a key can make the server call the module, which then uses them. So hold no borrow of a part
/// while you do either.
pub(crate) struct KeyspaceState {
    evicted: MainThread<EvictedLocks>,
    expiries: MainThread<Expiries>,
    migrations: MainThread<Migrations>,
    unexplained: MainThread<Unexplained>,
    encoded: MainThread<EncodedLocks>,
    suspected_evictions: MainThread<SuspectedEvictions>,
    is_deleting: AtomicBool,
}

impl KeyspaceState {
    pub(crate) const fn new() -> Self {
        Self {
            evicted: MainThread::new(EvictedLocks::new()),
            expiries: MainThread::new(Expiries::new()),
            migrations: MainThread::new(Migrations::new()),
            unexplained: MainThread::new(Unexplained::new()),
            encoded: MainThread::new(EncodedLocks::new()),
            suspected_evictions: MainThread::new(SuspectedEvictions::new()),
            is_deleting: AtomicBool::new(false),
        }
    }

    pub(crate) fn evicted(&self) -> RefMut<'_, EvictedLocks> {
        self.evicted.borrow()
    }

    pub(crate) fn expiries(&self) -> RefMut<'_, Expiries> {
        self.expiries.borrow()
    }

    pub(crate) fn migrations(&self) -> RefMut<'_, Migrations> {
        self.migrations.borrow()
    }

    pub(crate) fn unexplained(&self) -> RefMut<'_, Unexplained> {
        self.unexplained.borrow()
    }

    pub(crate) fn encoded(&self) -> RefMut<'_, EncodedLocks> {
        self.encoded.borrow()
    }

    pub(crate) fn suspected_evictions(&self) -> RefMut<'_, SuspectedEvictions> {
        self.suspected_evictions.borrow()
    }

    /// Forgets the evicted locks and the expiries of a database that was flushed; of all databases for `None`.
    pub(crate) fn forget(&self, flushed: Option<Db>) {
        self.evicted().forget(flushed);
        self.expiries().forget(flushed);
    }

    /// Follows the locks when SWAPDB swaps two databases.
    pub(crate) fn swap(&self, one: Db, other: Db) {
        self.evicted().swap(one, other);
        self.expiries().swap(one, other);
    }

    /// Deletes a key whose last holder is gone, so that it is not reported as a broken lock.
    pub(crate) fn delete(&self, key: &mut OpenKey<'_>) {
        self.is_deleting.store(true, Ordering::Relaxed);
        key.remove();
        self.is_deleting.store(false, Ordering::Relaxed);
    }

    /// Whether [`delete`](Self::delete) is running.
    pub(crate) fn is_deleting(&self) -> bool {
        self.is_deleting.load(Ordering::Relaxed)
    }
}
