//! Remembers which database a step has selected, so that work on an open key selects its database only if needed.

use crate::ffi::{OpenKey, Str, WriteCtx};
use redislock_core::Db;
use std::cell::Cell;

pub(super) struct Selection<'a> {
    ctx: &'a WriteCtx,
    db: Cell<Db>,
}

impl<'a> Selection<'a> {
    /// `db` is selected now.
    pub(super) fn new(ctx: &'a WriteCtx, db: Db) -> Self {
        Self { ctx, db: Cell::new(db) }
    }

    pub(super) fn select(&self, db: Db) {
        if self.db.get() != db {
            self.switch_to(db);
        }
    }

    /// Selects the remembered database again. Call this after something else has selected another one in the same context.
    pub(super) fn select_again(&self) {
        self.switch_to(self.db.get());
    }

    /// Opens a key, which selects its database.
    #[inline(always)]
    pub(super) fn open(&self, db: Db, name: Str<'_>) -> OpenKey<'a> {
        self.db.set(db);
        self.ctx.open(db, name)
    }

    #[cold]
    fn switch_to(&self, db: Db) {
        self.db.set(db);
        self.ctx.select(db);
    }
}
