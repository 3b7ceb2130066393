//! Random choices for the searches.

use crate::time::Span;
use std::vec::Vec;

/// SplitMix64, so that a seed means the same walk for ever.
pub(crate) struct Dice {
    state: u64,
}

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);

        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);

        (mixed >> 33) as usize % bound
    }

    pub(crate) fn span_below(&mut self, bound: Span) -> Span {
        Span::from_millis(self.below(bound.as_millis() as usize) as u64)
    }

    /// True once in so many times.
    pub(crate) fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// One of these choices, each as likely as its weight says.
    pub(crate) fn pick_by_weight<T: Copy>(&mut self, choices: &[(usize, T)]) -> T {
        let mut roll = self.below(choices.iter().map(|(weight, _)| weight).sum());

        for (weight, choice) in choices {
            if roll < *weight {
                return *choice;
            }
            roll -= weight;
        }

        unreachable!("the roll is below the sum of the weights")
    }

    /// A server of a group of this size, but not this one.
    pub(crate) fn other_server(&mut self, server: usize, size: usize) -> usize {
        (server + 1 + self.below(size - 1)) % size
    }

    /// So many servers of a group of this size, without this one.
    pub(crate) fn other_servers(&mut self, server: usize, size: usize, count: usize) -> Vec<usize> {
        let mut others: Vec<usize> = (0..size).filter(|other| *other != server).collect();

        while others.len() > count {
            others.swap_remove(self.below(others.len()));
        }

        others
    }
}
