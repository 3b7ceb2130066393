//! The same locks for programs without async.
//!
//! Its calls block the thread that makes them. Made from async code they hold up all else that runs on that thread.
//!
//! ```
//! # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
//! use std::time::Duration;
//! use redislock_client::blocking::Locker;
//!
//! let locker = Locker::connect(&url)?;
//! let request = locker.lock("orders:42");
//! let guard = locker.acquire_within(&request, Duration::from_secs(5))?;
//! println!("held with fence {}", guard.fence());
//! guard.release()?;
//! # Ok(()) });
//! ```

use std::future::Future;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use crate::{Error, HolderInfo, LockRequest, LockerBuilder, LossReason};

/// A [`Locker`](crate::Locker) whose calls block. Clones are handles to the same one; when the last handle and the last
/// guard are dropped, releases that are under way are waited for, no longer than the node timeout.
#[derive(Clone, Debug)]
pub struct Locker {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    locker: crate::Locker,
}

/// Waits for a future here. Unlike a runtime's own way to do so this is allowed everywhere, in async code, too.
fn wait<T>(work: impl Future<Output = T>) -> T {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut work = pin!(work);
    loop {
        match work.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(outcome) => return outcome,
            Poll::Pending => thread::park(),
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        wait(self.locker.flush());
    }
}

impl Locker {
    /// A locker over one node, or several whose URLs are separated by spaces; as [`crate::Locker::connect`].
    ///
    /// # Errors
    /// [`Error::Configuration`] when a URL can't be read, or no thread can be started.
    ///
    /// ```
    /// use redislock_client::blocking::Locker;
    ///
    /// assert!(Locker::connect("redis://127.0.0.1").is_ok());
    /// assert!(Locker::connect("").is_err(), "a locker needs a node");
    /// ```
    pub fn connect(urls: impl AsRef<str>) -> Result<Self, Error> {
        crate::Locker::connect(urls).map(|locker| Self { shared: Arc::new(Shared { locker }) })
    }

    /// Makes a locker from settings.
    ///
    /// # Errors
    /// As [`LockerBuilder::build`].
    ///
    /// ```
    /// use redislock_client::blocking::Locker;
    ///
    /// assert!(Locker::new(redislock_client::Locker::builder()).is_err(), "a locker needs a node");
    /// ```
    pub fn new(settings: LockerBuilder) -> Result<Self, Error> {
        settings.build().map(|locker| Self { shared: Arc::new(Shared { locker }) })
    }

    /// A request for the lock that `key` names, to be given to one of the calls below.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// let reader = locker.lock("report").shared();
    /// let guard = locker.acquire(&reader)?;
    /// # guard.release()?;
    /// # Ok(()) });
    /// ```
    pub fn lock(&self, key: impl AsRef<[u8]>) -> LockRequest {
        self.shared.locker.lock(key)
    }

    /// A request for several locks at once, as [`crate::Locker::lock_all`].
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// let guard = locker.acquire(&locker.lock_all(["from", "to"]))?;
    /// # guard.release()?;
    /// # Ok(()) });
    /// ```
    pub fn lock_all<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> LockRequest {
        self.shared.locker.lock_all(keys)
    }

    /// Takes the lock if it can be had now.
    ///
    /// # Errors
    /// As [`LockRequest::try_acquire`].
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// let guard = locker.try_acquire(&locker.lock("k"))?;
    /// assert!(locker.try_acquire(&locker.lock("k")).is_err());
    /// # Ok(()) });
    /// ```
    pub fn try_acquire(&self, request: &LockRequest) -> Result<Guard, Error> {
        self.guard(request.try_acquire())
    }

    /// Takes the lock, waiting for it without limit.
    ///
    /// # Errors
    /// As [`LockRequest::acquire`].
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// let guard = locker.acquire(&locker.lock("k"))?;
    /// assert!(!guard.is_lost());
    /// # Ok(()) });
    /// ```
    pub fn acquire(&self, request: &LockRequest) -> Result<Guard, Error> {
        self.guard(request.acquire())
    }

    /// Takes the lock, waiting for it at most so long.
    ///
    /// # Errors
    /// As [`LockRequest::acquire_within`].
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// use std::time::Duration;
    ///
    /// let guard = locker.acquire_within(&locker.lock("k"), Duration::from_secs(10))?;
    /// # Ok(()) });
    /// ```
    pub fn acquire_within(&self, request: &LockRequest, limit: Duration) -> Result<Guard, Error> {
        self.guard(request.acquire_within(limit))
    }

    /// Goes on holding what another guard handed over.
    ///
    /// # Errors
    /// As [`LockRequest::take_over`].
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// let owner = locker.acquire(&locker.lock("k"))?.hand_over()?;
    /// let guard = locker.take_over(&locker.lock("k").owner(&owner))?;
    /// # Ok(()) });
    /// ```
    pub fn take_over(&self, request: &LockRequest) -> Result<Guard, Error> {
        self.guard(request.take_over())
    }

    /// As [`Locker::holders`](crate::Locker::holders).
    ///
    /// # Errors
    /// As there.
    pub fn holders(&self, key: impl AsRef<[u8]>) -> Result<Vec<HolderInfo>, Error> {
        wait(self.shared.locker.holders(key))
    }

    /// Ends the waits of all threads with [`Error::Closed`], and waits for releases; as [`crate::Locker::close`].
    ///
    /// ```
    /// redislock_client::blocking::Locker::connect("redis://127.0.0.1")?.close();
    /// # Ok::<(), redislock_client::Error>(())
    /// ```
    pub fn close(self) {
        wait(self.shared.locker.clone().close());
    }

    fn guard(&self, taken: impl Future<Output = Result<crate::Guard, Error>>) -> Result<Guard, Error> {
        let guard = wait(taken)?;
        Ok(Guard { guard, shared: self.shared.clone() })
    }
}

/// A held lock. What asks the clock only ([`fence`](crate::Guard::fence), [`validity`](crate::Guard::validity),
/// [`is_lost`](crate::Guard::is_lost) and the like) is that of [`crate::Guard`].
#[derive(Debug)]
#[must_use = "a guard that is dropped releases the lock"]
pub struct Guard {
    guard: crate::Guard,
    shared: Arc<Shared>,
}

impl Guard {
    /// Waits until the lock is lost, at most so long; `None` when it still stands then.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// use std::time::Duration;
    ///
    /// let guard = locker.acquire(&locker.lock("k"))?;
    /// assert_eq!(guard.lost_within(Duration::from_millis(10)), None);
    /// # Ok(()) });
    /// ```
    pub fn lost_within(&self, limit: Duration) -> Option<LossReason> {
        wait(self.shared.locker.driver.here().within(limit, self.guard.lost()))
    }

    /// Renews the lease by hand; as [`crate::Guard::renew`].
    ///
    /// # Errors
    /// As [`crate::Guard::renew`].
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// let guard = locker.acquire(&locker.lock("k").without_watchdog())?;
    /// assert!(!guard.renew()?.is_zero());
    /// # Ok(()) });
    /// ```
    pub fn renew(&self) -> Result<Duration, Error> {
        wait(self.guard.renew())
    }

    /// Takes one more hold of this lock; as [`crate::Guard::reenter`].
    ///
    /// # Errors
    /// As [`crate::Guard::reenter`].
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// let outer = locker.acquire(&locker.lock("k"))?;
    /// outer.reenter()?.release()?;
    /// assert!(locker.try_acquire(&locker.lock("k")).is_err());
    /// # Ok(()) });
    /// ```
    pub fn reenter(&self) -> Result<Self, Error> {
        let guard = wait(self.guard.reenter())?;
        Ok(Self { guard, shared: self.shared.clone() })
    }

    /// Makes an exclusive lock a shared one; as [`crate::Guard::downgrade`].
    ///
    /// # Errors
    /// As [`crate::Guard::downgrade`].
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// let writer = locker.acquire(&locker.lock("k"))?;
    /// writer.downgrade()?;
    /// let reader = locker.try_acquire(&locker.lock("k").shared())?;
    /// # Ok(()) });
    /// ```
    pub fn downgrade(&self) -> Result<(), Error> {
        wait(self.guard.downgrade())
    }

    /// Gives the lock back, and tells what came of it; as [`crate::Guard::release`].
    ///
    /// # Errors
    /// As [`crate::Guard::release`].
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// locker.acquire(&locker.lock("k"))?.release()?;
    /// # Ok(()) });
    /// ```
    pub fn release(self) -> Result<(), Error> {
        wait(self.guard.release())
    }

    /// Stops renewing without a release, for another process to go on; as [`crate::Guard::hand_over`].
    ///
    /// # Errors
    /// As [`crate::Guard::hand_over`].
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server_blocking(|url| {
    /// # let locker = redislock_client::blocking::Locker::new(doc::patient(&url))?;
    /// let owner = locker.acquire(&locker.lock("k"))?.hand_over()?;
    /// let again = locker.acquire(&locker.lock("k").owner(&owner));
    /// assert!(again.is_err(), "the owner still holds it");
    /// # Ok(()) });
    /// ```
    pub fn hand_over(self) -> Result<crate::Owner, Error> {
        self.guard.hand_over()
    }
}

impl Deref for Guard {
    type Target = crate::Guard;

    fn deref(&self) -> &crate::Guard {
        &self.guard
    }
}
