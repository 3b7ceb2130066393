//! One key that a transaction has opened, and what the transaction has done to it.

use super::events::Events;
use crate::ffi::OpenKey;
use crate::ffi::key::Content;
use crate::ffi::string::OwnedStr;
use redislock_core::{Db, Found, Key, Millis};

pub(super) struct Open<'a> {
    pub(super) db: Db,
    pub(super) name: OwnedStr,
    pub(super) key: OpenKey<'a>,
    /// Whether another node of the cluster serves the key.
    pub(super) is_elsewhere: bool,
    /// Whether the key has the lock of another library.
    pub(super) is_foreign: bool,
    /// Whether clients that WATCH the key must be told.
    pub(super) is_changed: bool,
    /// Whether the last holder is gone. The key is deleted only when it is closed, so that a hand-off changes the value in
    /// place, and does not delete the key and create it again.
    pub(super) is_vacant: bool,
    /// When the lock ends, if it has no native TTL and the module watches it.
    pub(super) watched_end: Option<Millis>,
    pub(super) events: Events,
}

impl Open<'_> {
    pub(super) fn as_key(&self) -> Key<'_> {
        Key { db: self.db, name: self.name.as_str().as_bytes() }
    }

    /// The value, as the core sees it.
    pub(super) fn find(&mut self) -> Found<'_> {
        match self.key.content() {
            Content::Lock(lock) if !self.is_vacant => Found::Lock(lock),
            Content::Other if self.is_foreign => Found::Foreign,
            Content::Other => Found::OtherType,
            _ if self.is_elsewhere => Found::Elsewhere,
            _ => Found::Nothing,
        }
    }
}
