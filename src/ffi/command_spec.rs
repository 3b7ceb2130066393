//! The description of a command, for the server, COMMAND DOCS and LOCK.HELP.

use std::ffi::{CStr, c_int};

/// The description of a command.
pub(crate) struct Spec {
    pub(crate) name: &'static CStr,
    /// The arguments. Words in capital letters are written as they are. What is in brackets may be left out, `|` stands
    /// between two of which only one is written, and `[key ...]` means any number of keys. `NUMBERS` in `command.rs` lists
    /// the names of numbers.
    pub(crate) usage: &'static str,
    pub(crate) summary: &'static CStr,
    /// The first version in which every build has the command.
    pub(crate) since: &'static CStr,
    pub(crate) complexity: &'static CStr,
    /// Flags that every supported server knows.
    pub(crate) flags: &'static CStr,
    /// ACL categories beside `lock`, for servers that support them for modules.
    pub(crate) categories: &'static str,
    pub(crate) keys: Keys,
}

impl Spec {
    /// The least number of words, with the name, and whether there may be more.
    pub(crate) const fn words(&self) -> (usize, bool) {
        let usage = self.usage.as_bytes();
        let (mut least, mut is_minimum, mut depth, mut index) = (1, false, 0, 0);
        while index < usage.len() {
            match usage[index] {
                b'[' => (depth, is_minimum) = (depth + 1, true),
                b']' => depth -= 1,
                letter if depth == 0 && letter != b' ' && (index == 0 || usage[index - 1] == b' ') => {
                    least += 1
                }
                _ => {}
            }

            index += 1;
        }

        (least, is_minimum)
    }

    /// The option that this word names, in any letter case. This runs for each option of each request, so it scans bytes.
    pub(crate) fn option(&self, word: &[u8]) -> Option<&'static str> {
        let mut names = self.usage.as_bytes().split(|byte| !byte.is_ascii_alphabetic());
        let name = names.find(|name| name.eq_ignore_ascii_case(word))?;

        str::from_utf8(name).ok().filter(|name| is_fixed(name))
    }
}

/// Whether a word of a usage text is written as it is.
pub(super) fn is_fixed(word: &str) -> bool {
    word.starts_with(|letter: char| letter.is_ascii_uppercase())
}

/// Which arguments are keys, and what the command does to them.
#[derive(Clone, Copy)]
pub(crate) enum Keys {
    None,
    /// The first argument.
    First(Access),
    /// The first argument is the number of keys that follow.
    Counted(Access),
    /// The first argument, and the keys of the guarded command.
    Guarded,
}

impl Keys {
    /// Whether the positions of the keys depend on the arguments.
    pub(crate) const fn are_movable(self) -> bool {
        matches!(self, Self::Counted(_) | Self::Guarded)
    }
}

/// How the server finds keys that [are movable](Keys::are_movable).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyLookup {
    /// It asks the command (`getkeys-api`), and learns all of them.
    Callback,
    /// It reads the key specs. These don't cover a guarded command, and a cluster may route by the first key alone.
    Specs,
}

/// An argument that is a key.
#[derive(Clone, Copy)]
pub(crate) struct KeyPosition {
    pub(crate) index: usize,
    /// What the command does to the key, as the server has said of a guarded command. `None` stands for any access.
    pub(super) flags: Option<c_int>,
}

impl KeyPosition {
    pub(crate) fn at(index: usize) -> Self {
        Self { index, flags: None }
    }
}

/// What a command does to its keys.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    /// Reads them.
    Read,
    /// Creates or changes locks.
    Write,
    /// May delete them.
    Remove,
}
