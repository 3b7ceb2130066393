//! Decides when evicted locks are restored to their keys, on a server that may evict any key.
//!
//! Evicting a lock frees no memory, and costs a record for each holder. Restoring it is worth that if the server then
//! evicts other keys, as a cache does. If it mostly evicts locks, they stay out of their keys. The module tries again
//! when the server evicts other keys, but only after as many of them as the attempt before has cost records. So an idle
//! server comes to rest, and a busy one writes in proportion to its other evictions.

pub(super) struct Pressure {
    is_full: bool,
    /// The holders of the locks that were evicted since the server's last tick.
    holders: usize,
    /// The keys of other types that were evicted since the server's last tick.
    others: usize,
    /// The holders that were evicted since the server counts as full.
    cost: usize,
    /// How many other keys must still be evicted before the next attempt.
    debt: usize,
}

impl Pressure {
    pub(super) const fn new() -> Self {
        Self { is_full: false, holders: 0, others: 0, cost: 0, debt: 0 }
    }

    pub(super) fn lock_evicted(&mut self, holders: usize) {
        self.holders += holders;
    }

    pub(super) fn other_key_evicted(&mut self) {
        self.others += 1;
    }

    /// Whether evicted locks stay out of their keys.
    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether the server is full, or has evicted a lock since its last tick.
    pub(super) fn is_evicting(&self) -> bool {
        self.is_full || self.holders > 0
    }

    /// Judges the evictions since the last tick of a server that has no room.
    pub(super) fn tick(&mut self) {
        let holders = std::mem::take(&mut self.holders);
        let others = std::mem::take(&mut self.others);
        self.debt = self.debt.saturating_sub(others);

        if holders > others {
            self.is_full = true;
            self.cost += holders;
        } else if self.is_full && others > 0 && self.debt == 0 {
            self.is_full = false;
            self.debt = std::mem::take(&mut self.cost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_full_after(pressure: &mut Pressure, holders: usize, others: usize) -> bool {
        pressure.lock_evicted(holders);
        (0..others).for_each(|_| pressure.other_key_evicted());

        pressure.tick();
        pressure.is_full()
    }

    #[test]
    fn the_first_attempt_is_free_and_other_evictions_pay_for_the_next() {
        let pressure = &mut Pressure::new();
        assert!(!is_full_after(pressure, 5, 100));

        assert!(is_full_after(pressure, 1_000, 0));
        assert!(is_full_after(pressure, 0, 0));
        assert!(!is_full_after(pressure, 0, 1));

        assert!(is_full_after(pressure, 1_000, 0));
        assert!(is_full_after(pressure, 0, 999));
        assert!(!is_full_after(pressure, 0, 1));
    }
}
