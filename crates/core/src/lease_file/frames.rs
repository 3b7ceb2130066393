//! The frames of the lease file, which show whether a write was torn. Numbers are little-endian, with their width in bits.
//!
//! ```text
//! frame = checksum:32 length:32 ~length:32 content, padded with zeros to a multiple of 256 bytes
//! ```
//!
//! The checksum is the CRC-32C of the content.

use alloc::vec::Vec;
use crc::{CRC_32_ISCSI, Crc, Table};

/// The file is a sequence of units of this many bytes. The header takes one, and so do most entries.
pub const UNIT: usize = 256;

/// The bytes of a frame before its content.
const PREFIX: usize = 12;

pub(super) static CRC: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

/// Takes the last bytes off.
pub(super) fn pop<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (before, bytes) = rest.split_last_chunk()?;

    *rest = before;
    Some(*bytes)
}

/// How many units a frame with so many bytes of content takes.
pub(super) fn units_for(length: usize) -> u32 {
    u32::try_from(length.saturating_add(PREFIX).div_ceil(UNIT)).unwrap_or(u32::MAX)
}

/// Appends a frame of so many units. Without content, it is all zeros.
pub(super) fn append_frame(out: &mut Vec<u8>, content: &[u8], units: u32) {
    let end = out.len() + units as usize * UNIT;

    if !content.is_empty() {
        let length = u32::try_from(content.len()).unwrap_or(u32::MAX);

        out.extend_from_slice([CRC.checksum(content), length, !length].map(u32::to_le_bytes).as_flattened());
        out.extend_from_slice(content);
    }
    out.resize(end, 0);
}

/// What the next units of a file contain.
pub(super) enum Frame<'a> {
    Content(&'a [u8]),
    Zeros,
    /// A write was torn, or the file is not ours.
    Damaged,
}

/// Reads a file frame by frame, so that a large one needs little memory.
pub(super) struct Frames<R> {
    /// Appends the next unit, or at the end of the file what is left.
    read_unit: R,
    bytes: Vec<u8>,
    /// The unit at which the next frame begins.
    pub(super) position: u32,
}

impl<R: FnMut(&mut Vec<u8>)> Frames<R> {
    pub(super) fn new(read_unit: R) -> Self {
        Self { read_unit, bytes: Vec::new(), position: 0 }
    }

    /// The next frame; `None` at the end of the file.
    pub(super) fn next_frame(&mut self) -> Option<Frame<'_>> {
        self.bytes.clear();

        if !self.append_unit() {
            return (!self.bytes.is_empty()).then_some(Frame::Damaged);
        }
        if self.bytes.iter().all(|byte| *byte == 0) {
            return Some(Frame::Zeros);
        }

        Some(self.read_content().map_or(Frame::Damaged, Frame::Content))
    }

    fn read_content(&mut self) -> Option<&[u8]> {
        let mut prefix = self.bytes.get(..PREFIX)?;
        let inverted_length = u32::from_le_bytes(pop(&mut prefix)?);
        let length = u32::from_le_bytes(pop(&mut prefix)?);
        let checksum = u32::from_le_bytes(pop(&mut prefix)?);

        // A damaged length would swallow the frames that follow.
        if length != !inverted_length {
            return None;
        }

        let length = usize::try_from(length).ok()?;
        for _ in 1..units_for(length) {
            self.append_unit().then_some(())?;
        }

        self.bytes.get(PREFIX..PREFIX + length).filter(|content| CRC.checksum(content) == checksum)
    }

    /// Returns whether there was a whole unit.
    fn append_unit(&mut self) -> bool {
        let before = self.bytes.len();
        (self.read_unit)(&mut self.bytes);

        self.position = self.position.saturating_add(1);
        self.bytes.len() == before + UNIT
    }
}
