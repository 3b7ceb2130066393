//! Owners: the names of holders and waiters.

use alloc::boxed::Box;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;

/// The greatest length of an owner, in bytes.
pub const OWNER_MAX: usize = 512;

/// The name of one logical holder: 1 to [`OWNER_MAX`] bytes of any value.
#[derive(Clone, PartialEq, Eq)]
pub struct Owner {
    name: Name,
}

/// The longest name that is stored inline. A UUID fits, and so does a 128-bit number in hexadecimal.
const INLINE_MAX: usize = 38;

/// A short name is always inline and padded with zeros, so the derived comparison is right.
#[derive(Clone, PartialEq, Eq)]
enum Name {
    Short { len: u8, bytes: [u8; INLINE_MAX] },
    Long(Box<[u8]>),
}

impl Owner {
    /// The smallest owner, for the start of a range.
    pub(crate) const FIRST: Self = Self { name: Name::Short { len: 1, bytes: [0; INLINE_MAX] } };

    /// An owner with this name; `None` when it is empty or too long.
    pub fn new(bytes: &[u8]) -> Option<Self> {
        Self::is_valid(bytes).then(|| Self::checked(bytes))
    }

    /// Whether an owner may have this name.
    pub fn is_valid(bytes: &[u8]) -> bool {
        (1..=OWNER_MAX).contains(&bytes.len())
    }

    /// An owner whose length the caller has checked.
    pub(crate) fn checked(name: &[u8]) -> Self {
        debug_assert!(Self::is_valid(name), "the caller has not checked the length of the owner");

        let mut bytes = [0; INLINE_MAX];
        match (bytes.get_mut(..name.len()), u8::try_from(name.len())) {
            (Some(start), Ok(len)) => {
                start.copy_from_slice(name);
                Self { name: Name::Short { len, bytes } }
            }
            _ => Self { name: Name::Long(name.into()) },
        }
    }

    /// The bytes.
    pub fn as_bytes(&self) -> &[u8] {
        match &self.name {
            Name::Short { len, bytes } => &bytes[..usize::from(*len)],
            Name::Long(bytes) => bytes,
        }
    }

    /// How many bytes it has allocated on the heap.
    pub(crate) fn heap(&self) -> usize {
        match &self.name {
            Name::Short { .. } => 0,
            Name::Long(bytes) => bytes.len(),
        }
    }
}

impl PartialOrd for Owner {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Owner {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl Borrow<[u8]> for Owner {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.as_bytes().escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::{INLINE_MAX, OWNER_MAX, Owner};

    #[test]
    fn short_and_long_names_behave_alike() {
        assert_eq!(size_of::<Owner>(), 40);

        for len in [1, INLINE_MAX, INLINE_MAX + 1, OWNER_MAX] {
            let name = alloc::vec![b'x'; len];
            let owner = Owner::new(&name).expect("within the bounds");
            assert_eq!(owner.as_bytes(), name);
            assert_eq!(owner.heap(), if len > INLINE_MAX { len } else { 0 });
        }

        assert!(Owner::new(b"").is_none());
        assert!(Owner::new(&[0; OWNER_MAX + 1]).is_none());
        assert!(Owner::new(b"ab") < Owner::new(b"b"));
        assert!(Owner::new(b"a") < Owner::new(b"a\0"));
    }
}
