//! Lets the model switch off one rule at a time, to show that each is needed.

/// The rules of the [module's description](super).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Rule {
    Majority,
    FullSyncIsNoVote,
    QuarantineAfterFullSync,
    PromotionNeedsBeacon,
    BeaconIsOfOnePrimary,
    QuarantineIsInherited,
    FullSyncAfterStart,
    NoFullSyncFromReplica,
    FullSyncWhileUnproven,
    SameKeyFollowsLongLease,
}

/// The rules that a server follows. Outside of tests, that is all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Rules {
    #[cfg(test)]
    pub(super) without: Option<Rule>,
}

impl Rules {
    #[cfg(not(test))]
    pub(super) fn has(self, _: Rule) -> bool {
        true
    }

    #[cfg(test)]
    pub(super) fn has(self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}
