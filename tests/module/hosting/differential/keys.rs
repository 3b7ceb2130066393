//! The first letter of a key says which commands it gets, and so what can be known about it.

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Space {
    /// Only ordinary commands: the keys of another application.
    Ordinary,
    /// Only stream commands. They need keys of their own, since a stream stands for a lock on the plain server.
    Streams,
    /// Ordinary commands and lock commands.
    Mixed,
    /// Only lock commands.
    Locks,
    /// All that depends on time or chance, such as short TTLs, waiters and sessions. The plain server lacks these keys.
    Timed,
    /// The locks of those commands, where they must not share keys with other values.
    TimedLocks,
}

impl Space {
    pub(super) fn letter(self) -> char {
        match self {
            Self::Ordinary => 'o',
            Self::Streams => 's',
            Self::Mixed => 'm',
            Self::Locks => 'l',
            Self::Timed => 't',
            Self::TimedLocks => 'u',
        }
    }

    pub(super) fn contains(self, key: &str) -> bool {
        key.starts_with(self.letter())
    }
}

pub(super) fn is_timed(key: &str) -> bool {
    Space::Timed.contains(key) || Space::TimedLocks.contains(key)
}
