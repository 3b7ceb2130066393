//! Locks of all kinds, which are taken and released alike.

use std::time::Duration;

use redislock_client::{Guard, Locker};
use redislock_redlock::{Redlock, RedlockGuard};
use rslock::{LockGuard, LockManager};

use crate::commands::{Commands, KEY, Owner};

/// What makes locks of one kind.
pub(crate) enum Contestant {
    Redislock(Locker, Duration),
    Coordinator(Redlock, Duration),
    Rslock(LockManager, Duration),
    Commands(Box<Commands>),
}

impl Contestant {
    pub(crate) async fn new(name: &str, urls: Vec<String>, lease: Duration) -> Self {
        match name {
            "redislock" => {
                let locker = Locker::builder().nodes(&urls).max_waits(10_000).build();
                Self::Redislock(locker.expect("a locker"), lease)
            }
            "redislock-redlock" => Self::Coordinator(Redlock::new(urls).expect("a coordinator"), lease),
            "rslock" => Self::Rslock(LockManager::new(urls), lease),
            _ => Self::Commands(Box::new(Commands::new(name, &urls[0], lease).await)),
        }
    }

    pub(crate) async fn lock(&self) -> Lock {
        self.lock_on(KEY.to_owned()).await
    }

    /// Only the libraries can take another key than [`KEY`].
    pub(crate) async fn lock_on(&self, key: String) -> Lock {
        match self {
            Self::Redislock(locker, lease) => Lock::Redislock(locker.clone(), key, *lease, None),
            Self::Coordinator(redlock, lease) => Lock::Coordinator(redlock.clone(), key, *lease, None),
            Self::Rslock(manager, lease) => Lock::Rslock(manager.clone(), key, *lease, None),
            Self::Commands(commands) => Lock::Commands(Box::new(commands.owner().await)),
        }
    }
}

pub(crate) enum Lock {
    Redislock(Locker, String, Duration, Option<Guard>),
    Coordinator(Redlock, String, Duration, Option<RedlockGuard>),
    Rslock(LockManager, String, Duration, Option<LockGuard>),
    Commands(Box<Owner>),
}

impl Lock {
    pub(crate) async fn acquire(&mut self) {
        match self {
            Self::Redislock(locker, key, lease, guard) => {
                let request = locker.lock(key).ttl(*lease).without_watchdog();
                *guard = Some(request.acquire().await.expect("a lock"));
            }
            Self::Coordinator(redlock, key, lease, guard) => {
                *guard = Some(redlock.acquire(key.as_str(), *lease, Duration::MAX).await.expect("a lock"));
            }
            Self::Rslock(manager, key, lease, guard) => {
                // It gives up after a few tries, and the program asks again.
                while guard.is_none() {
                    *guard = manager.acquire(key.as_str(), *lease).await.ok();
                }
            }
            Self::Commands(owner) => owner.acquire().await,
        }
    }

    pub(crate) async fn release(&mut self) {
        match self {
            Self::Redislock(.., guard) => {
                guard.take().expect("it is held").release().await.expect("it is held");
            }
            Self::Coordinator(.., guard) => {
                guard.take().expect("it is held").release().await.expect("it is held");
            }
            Self::Rslock(.., guard) => guard.take().expect("it is held").release().await,
            Self::Commands(owner) => owner.release().await,
        }
    }
}
