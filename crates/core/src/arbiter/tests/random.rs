//! Random numbers that follow from a seed, so that every failure can be repeated.

use std::vec::Vec;

/// The generator SplitMix64.
pub(super) struct Random {
    state: u64,
}

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);

        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(super) fn below(&mut self, bound: u8) -> u8 {
        (self.next() % u64::from(bound)) as u8
    }

    pub(super) fn index(&mut self, len: usize) -> usize {
        (self.next() % len as u64) as usize
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }

    pub(super) fn one_in(&mut self, many: u8) -> bool {
        self.below(many) == 0
    }

    pub(super) fn percent(&mut self, percent: u8) -> bool {
        self.below(100) < percent
    }

    /// The numbers below `count`, shuffled.
    pub(super) fn order(&mut self, count: u8) -> Vec<u8> {
        let mut order: Vec<u8> = (0..count).collect();

        for last in (1..order.len()).rev() {
            order.swap(last, self.index(last + 1));
        }
        order
    }
}
