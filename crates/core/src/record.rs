//! Locks as bytes, for RDB, DUMP, replicas and the AOF.
//!
//! Numbers are little-endian, with their width in bits. Times are wall time in milliseconds since 1970. The connection
//! that a lease is tied to is not encoded, because it exists on one server only.
//!
//! ```text
//! lock    = version:8 holders:32 holder*                       in the order of their owners
//! record  = version:8 counter:64 (0:8 owner | 1:8 holder)
//! holder  = fence:64 deadline:64 since:64 holds:32 mode:32 owner
//! owner   = length:16 byte*
//! mode    = 0 exclusive | n shared with limit n | 2^32 - 1 shared without limit
//! ```
//!
//! Two releases wrote version 1. The second one wrote the layout above. The first one wrote every number in as few
//! bytes as it needs (LEB128), and had this holder:
//!
//! ```text
//! holder  = owner mode holds fence deadline since
//! mode    = 0 exclusive | 1 shared without limit | n + 1 shared with limit n
//! ```

use crate::fence::Fence;
use crate::lock::{Change, Holds, Lease, Limit, Lock, Mode};
use crate::owner::Owner;
use crate::time::{Millis, Offset};
use alloc::vec::Vec;
use core::fmt;

#[cfg(test)]
mod tests;

/// The version of the encoding that this build writes, and the newest that it reads.
pub const VERSION: u8 = 2;

/// A change of one holder, for replicas and the AOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The highest token that the writer has seen.
    pub counter: Fence,
    /// The owner.
    pub owner: &'a [u8],
    /// What it has now.
    pub change: Change,
}

/// Why bytes can't be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// They have a newer version than this build knows.
    Version(u8),
    /// They end too early.
    Truncated,
    /// More bytes follow after the end.
    Trailing,
    /// This field is out of range.
    Invalid(&'static str),
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(version) => {
                write!(
                    f,
                    "encoding version {version} is newer than {VERSION}, the newest that this build reads"
                )
            }
            Self::Truncated => write!(f, "the bytes end too early"),
            Self::Trailing => write!(f, "the bytes go on after the end"),
            Self::Invalid(field) => write!(f, "invalid {field}"),
        }
    }
}

impl core::error::Error for DecodeError {}

/// Encodes a lock.
pub fn encode_lock(lock: &Lock, offset: Offset) -> Vec<u8> {
    let mut out = alloc::vec![VERSION];
    out.extend(u32::try_from(lock.len()).unwrap_or(u32::MAX).to_le_bytes());
    for (owner, lease) in lock.iter() {
        put_holder(&mut out, owner.as_bytes(), lease, offset);
    }
    out
}

/// Decodes a lock.
///
/// # Errors
/// [`DecodeError`], for all bytes that no release writes.
pub fn decode_lock(bytes: &[u8], offset: Offset) -> Result<Lock, DecodeError> {
    decode(bytes, |cursor| read_lock(cursor, offset))
}

fn read_lock(mut cursor: Cursor<'_>, offset: Offset) -> Result<Lock, DecodeError> {
    let holders = cursor.number::<4>()?;
    let mut lock: Option<Lock> = None;
    let mut last: &[u8] = &[];
    for _ in 0..holders {
        let (owner, lease) = cursor.holder(offset)?;
        // A fixed order gives equal locks equal bytes, and excludes the same owner twice.
        if owner <= last {
            return Err(DecodeError::Invalid("owner: it is out of order"));
        }
        last = owner;
        match &mut lock {
            None => lock = Some(Lock::new(Owner::checked(owner), lease)),
            Some(lock) => {
                if lock.is_exclusive() || lease.mode == Mode::Exclusive {
                    return Err(DecodeError::Invalid("mode: an exclusive holder stands alone"));
                }
                lock.set(owner, lease);
            }
        }
    }
    cursor.end()?;
    lock.ok_or(DecodeError::Invalid("holders: there are none"))
}

/// Encodes a record into `out`, and removes what was there.
pub fn encode_record(out: &mut Vec<u8>, record: &Record<'_>, offset: Offset) {
    let mut head = [VERSION; 10];
    head[1..9].copy_from_slice(&record.counter.get().to_le_bytes());
    head[9] = u8::from(record.change != Change::Gone);
    out.clear();
    out.extend(head);
    match &record.change {
        Change::Gone => put_owner(out, record.owner),
        Change::Held(lease) => put_holder(out, record.owner, lease, offset),
    }
}

/// Encodes a lock as records, one for each holder.
pub fn encode_records(lock: &Lock, counter: Fence, offset: Offset) -> impl Iterator<Item = Vec<u8>> {
    lock.iter().map(move |(owner, lease)| {
        let mut bytes = Vec::new();
        let record = Record { counter, owner: owner.as_bytes(), change: Change::Held(*lease) };
        encode_record(&mut bytes, &record, offset);
        bytes
    })
}

/// Decodes a record.
///
/// # Errors
/// [`DecodeError`], for all bytes that no release writes.
pub fn decode_record(bytes: &[u8], offset: Offset) -> Result<Record<'_>, DecodeError> {
    decode(bytes, |cursor| read_record(cursor, offset))
}

fn read_record(mut cursor: Cursor<'_>, offset: Offset) -> Result<Record<'_>, DecodeError> {
    let counter = cursor.fence("counter")?;
    let (owner, change) = match cursor.take()? {
        [0] => (cursor.owner()?, Change::Gone),
        [1] => {
            let (owner, lease) = cursor.holder(offset)?;
            (owner, Change::Held(lease))
        }
        _ => return Err(DecodeError::Invalid("kind of record")),
    };
    cursor.end()?;
    Ok(Record { counter, owner, change })
}

fn put_holder(out: &mut Vec<u8>, owner: &[u8], lease: &Lease, offset: Offset) {
    let mode = match lease.mode {
        Mode::Exclusive => 0,
        Mode::Shared(limit) => limit.get().unwrap_or(u32::MAX),
    };
    let mut numbers = [0; 32];
    numbers[..8].copy_from_slice(&lease.fence.get().to_le_bytes());
    numbers[8..16].copy_from_slice(&offset.to_wall(lease.deadline).to_le_bytes());
    numbers[16..24].copy_from_slice(&offset.to_wall(lease.since).to_le_bytes());
    numbers[24..28].copy_from_slice(&lease.holds.get().to_le_bytes());
    numbers[28..].copy_from_slice(&mode.to_le_bytes());
    out.extend(numbers);
    put_owner(out, owner);
}

fn put_owner(out: &mut Vec<u8>, owner: &[u8]) {
    out.extend(u16::try_from(owner.len()).unwrap_or(u16::MAX).to_le_bytes());
    out.extend_from_slice(owner);
}

/// Reads bytes in the layout of their version.
///
/// For version 1 the order matters. What the first release wrote does not fit the fixed layout: there its counter or its
/// number of holders is too high. But a record of the second release can fit the variable layout by chance.
fn decode<'a, T>(
    bytes: &'a [u8],
    read: impl Fn(Cursor<'a>) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    let (version, rest) = bytes.split_first().ok_or(DecodeError::Truncated)?;
    let read = |layout| read(Cursor { rest, layout });
    match *version {
        0 => Err(DecodeError::Invalid("version")),
        1 => read(Layout::Fixed).or_else(|error| read(Layout::Variable).map_err(|_| error)),
        2..=VERSION => read(Layout::Fixed),
        newer => Err(DecodeError::Version(newer)),
    }
}

/// How wide the numbers are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    Fixed,
    /// Only the first release wrote this.
    Variable,
}

struct Cursor<'a> {
    rest: &'a [u8],
    layout: Layout,
}

impl<'a> Cursor<'a> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    /// A number that has `N` bytes in the fixed layout.
    fn number<const N: usize>(&mut self) -> Result<u64, DecodeError> {
        if self.layout == Layout::Fixed {
            let mut bytes = [0; 8];
            bytes[..N].copy_from_slice(&self.take::<N>()?);
            return Ok(u64::from_le_bytes(bytes));
        }
        let mut number = 0;
        // No field has more than 63 bits.
        for shift in (0..63).step_by(7) {
            let [byte] = self.take()?;
            number |= u64::from(byte & 0x7f) << shift;
            match byte {
                0 if shift > 0 => break,
                ..0x80 => return Ok(number),
                _ => {}
            }
        }
        Err(DecodeError::Invalid("number"))
    }

    fn owner(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = usize::try_from(self.number::<2>()?).unwrap_or(usize::MAX);
        let (owner, rest) = self.rest.split_at_checked(length).ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Owner::is_valid(owner).then_some(owner).ok_or(DecodeError::Invalid("owner"))
    }

    fn fence(&mut self, field: &'static str) -> Result<Fence, DecodeError> {
        Fence::new(self.number::<8>()?).ok_or(DecodeError::Invalid(field))
    }

    /// A wall time. Servers store times as signed numbers.
    fn time(&mut self, offset: Offset, field: &'static str) -> Result<Millis, DecodeError> {
        let wall = self.number::<8>()?;
        i64::try_from(wall).map_err(|_| DecodeError::Invalid(field))?;
        Ok(offset.to_steady(wall))
    }

    fn holds(&mut self) -> Result<Holds, DecodeError> {
        u32::try_from(self.number::<4>()?).ok().and_then(Holds::new).ok_or(DecodeError::Invalid("hold count"))
    }

    fn mode(&mut self) -> Result<Mode, DecodeError> {
        let invalid = DecodeError::Invalid("limit");
        let limit = match (u32::try_from(self.number::<4>()?).map_err(|_| invalid)?, self.layout) {
            (0, _) => return Ok(Mode::Exclusive),
            (u32::MAX, Layout::Fixed) | (1, Layout::Variable) => Some(Limit::NONE),
            (number, Layout::Fixed) => Limit::new(number),
            (number, Layout::Variable) => Limit::new(number - 1),
        };
        limit.map(Mode::Shared).ok_or(invalid)
    }

    fn holder(&mut self, offset: Offset) -> Result<(&'a [u8], Lease), DecodeError> {
        let front = match self.layout {
            Layout::Variable => Some((self.owner()?, self.mode()?, self.holds()?)),
            Layout::Fixed => None,
        };
        let fence = self.fence("fence")?;
        let deadline = self.time(offset, "deadline")?;
        let since = self.time(offset, "start of the lease")?;
        let (holds, mode, owner) = match front {
            Some((owner, mode, holds)) => (holds, mode, owner),
            None => (self.holds()?, self.mode()?, self.owner()?),
        };
        Ok((owner, Lease { mode, holds, fence, deadline, since, client: None }))
    }

    fn end(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Trailing) }
    }
}
