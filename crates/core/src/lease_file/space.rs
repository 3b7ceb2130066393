//! Which parts of the file are free.

use super::writes::{Extent, Writes};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The first unit after the header.
const FIRST: u32 = 1;

#[derive(Debug)]
pub(super) struct Space {
    /// The starts of the free extents, by their size.
    free: BTreeMap<u32, Vec<u32>>,
    /// The length of the file, in units.
    end: u32,
}

impl Space {
    pub(super) fn new() -> Self {
        Self { free: BTreeMap::new(), end: FIRST }
    }

    /// The length of the file, in units.
    pub(super) fn end(&self) -> u32 {
        self.end
    }

    /// Takes a free extent of this size, or makes the file longer.
    pub(super) fn allocate(&mut self, units: u32) -> Extent {
        if let Some(start) = self.free.get_mut(&units).and_then(Vec::pop) {
            return Extent { start, units };
        }

        let start = self.end;
        self.end += units;
        Extent { start, units }
    }

    /// Zeroes an extent, and makes it free.
    pub(super) fn release(&mut self, extent: Extent, writes: &mut Writes) {
        self.free.entry(extent.units).or_default().push(extent.start);
        writes.set_entry(extent, &[]);
    }

    /// Takes over the next entry of an existing file. The units since the previous one are free.
    pub(super) fn adopt(&mut self, extent: Extent) {
        self.free.entry(1).or_default().extend(self.end..extent.start);
        self.end = extent.start.saturating_add(extent.units);
    }

    /// Zeroes the units from the last entry up to this one.
    pub(super) fn zero_gap(&self, until: u32, writes: &mut Writes) {
        for start in self.end..until {
            writes.set_entry(Extent { start, units: 1 }, &[]);
        }
    }

    /// Cuts all entries off the file.
    pub(super) fn clear(&mut self, writes: &mut Writes) {
        if self.end > FIRST {
            *self = Self::new();
            writes.truncate(FIRST);
        }
    }
}
