//! Who holds a lock.

use std::fmt;
use std::sync::Arc;

use crate::error::Error;
use crate::origin::origin;

/// The longest owner that the server takes, in bytes.
const MAX_BYTES: usize = 512;

/// The identity of one logical holder: one task, thread or request.
///
/// Where none is given, every acquisition makes its own, which is the safest: two tasks never pass for each other, and
/// no late message of an earlier hold fits a newer one. Give one where a task takes several locks (deadlock detection
/// then sees that they belong together), or takes one again while it holds it.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Owner(Arc<[u8]>);

impl Owner {
    /// An owner that says where it is, and is like no other: host, process, program, and 128 random bits, as in
    /// `web-7/4121/backup/3f9a0c5e81d24b7796a1c0de42f7b318`. What is hard to read in a terminal is an underscore.
    ///
    /// ```
    /// use redislock_client::Owner;
    ///
    /// assert_ne!(Owner::random(), Owner::random());
    /// assert!(Owner::random().to_string().contains(&format!("/{}/", std::process::id())));
    /// ```
    pub fn random() -> Self {
        Self::random_at(&origin(None))
    }

    pub(crate) fn random_at(origin: &str) -> Self {
        let bits: u128 = rand::random();
        let digits: [u8; 32] =
            std::array::from_fn(|at| b"0123456789abcdef"[(bits >> (4 * at)) as usize % 16]);
        Self([origin.as_bytes(), b"/", &digits].concat().into())
    }

    /// Stands in until an owner is generated.
    pub(crate) fn nobody() -> Self {
        Self(Arc::default())
    }

    /// An owner of your own making: any 1 to 512 bytes.
    ///
    /// # Errors
    /// [`Error::Configuration`] for no bytes, and for more than 512.
    ///
    /// ```
    /// use redislock_client::Owner;
    ///
    /// assert_eq!(Owner::new("worker-7/request-12")?.as_bytes(), b"worker-7/request-12");
    /// assert!(Owner::new("").is_err());
    /// # Ok::<(), redislock_client::Error>(())
    /// ```
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self, Error> {
        match bytes.as_ref() {
            bytes if (1..=MAX_BYTES).contains(&bytes.len()) => Ok(Self(bytes.into())),
            bytes => Err(Error::Configuration(format!(
                "owner must be between 1 and {MAX_BYTES} bytes, not {}",
                bytes.len()
            ))),
        }
    }

    /// The bytes, as the server stores and compares them.
    ///
    /// ```
    /// # use redislock_client::Owner;
    /// assert_eq!(Owner::new("worker-7")?.as_bytes(), b"worker-7");
    /// # Ok::<(), redislock_client::Error>(())
    /// ```
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// As text, with what is not printable ASCII escaped.
impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(f)
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Owner({self})")
    }
}
