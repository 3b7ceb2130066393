//! A mode is a set of features, written as in `cluster+allkeys`.

use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Feature {
    /// Each primary is the only one of its cluster.
    Cluster,
    /// Slots move between two primaries. There is no plain server.
    Migration,
    /// The primary is full, and evicts keys that have a TTL.
    Volatile,
    /// The primary is full, and evicts any key.
    AllKeys,
    LazyFree,
    Defrag,
    Threads,
    /// The module's setting `replicas`.
    Replicas,
    /// An operator pauses clients, runs slow scripts, and makes the replica sync again.
    Operator,
}

const NAMES: [(&str, Feature); 9] = [
    ("cluster", Feature::Cluster),
    ("migration", Feature::Migration),
    ("volatile", Feature::Volatile),
    ("allkeys", Feature::AllKeys),
    ("lazyfree", Feature::LazyFree),
    ("defrag", Feature::Defrag),
    ("threads", Feature::Threads),
    ("replicas", Feature::Replicas),
    ("operator", Feature::Operator),
];

#[derive(Clone)]
pub(super) struct Mode {
    name: String,
    features: Vec<Feature>,
}

impl Mode {
    /// The mode `default` has no feature.
    pub(super) fn named(name: &str) -> Self {
        let feature = |word: &str| match NAMES.iter().find(|(known, _)| *known == word) {
            Some((_, feature)) => *feature,
            None => panic!("{word:?} is none of {:?}", NAMES.map(|(known, _)| known)),
        };
        let features = name.split('+').filter(|word| *word != "default").map(feature).collect();
        let mode = Self { name: name.to_owned(), features };

        let needs_comparison = [Feature::AllKeys, Feature::Replicas, Feature::Operator];
        assert!(
            !mode.has(Feature::Migration) || !needs_comparison.into_iter().any(|feature| mode.has(feature)),
            "`migration` can't be combined with `allkeys`, `replicas` or `operator`"
        );

        mode
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
