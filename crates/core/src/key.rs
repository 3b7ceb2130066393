//! Keys: a name in one of the server's databases.

use alloc::boxed::Box;
use core::fmt;

/// The number of a database, as in SELECT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Db(pub u32);

impl Db {
    /// The number.
    pub fn get(self) -> u32 {
        let Self(number) = self;
        number
    }
}

/// A key, borrowed from a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key<'a> {
    /// The name: any bytes. It may be empty.
    pub name: &'a [u8],
    /// The database.
    pub db: Db,
}

impl Key<'_> {
    /// An owned copy.
    pub fn to_buf(self) -> KeyBuf {
        KeyBuf { db: self.db, name: self.name.into() }
    }
}

impl fmt::Debug for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.db.get(), self.name.escape_ascii())
    }
}

/// An owned key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyBuf {
    /// The name. It is the first field, so that the keys of one name in all databases are adjacent in a sorted map.
    pub name: Box<[u8]>,
    /// The database.
    pub db: Db,
}

impl KeyBuf {
    /// Borrows this key.
    pub fn as_key(&self) -> Key<'_> {
        Key { db: self.db, name: &self.name }
    }

    /// Updates the database after SWAPDB.
    pub fn swap(&mut self, one: Db, other: Db) {
        if self.db == one {
            self.db = other;
        } else if self.db == other {
            self.db = one;
        }
    }
}
