//! Rejects invalid or unsafe requests before any node is asked, with an error that says what to change.

use std::time::Duration;

use crate::error::Error;
use crate::lease::validity;
use crate::terms::{Mode, Terms};
use crate::time::{MAX_MILLIS, millis};

/// The longest label, in bytes.
const MAX_LABEL: usize = 256;

impl Terms {
    /// Validates the terms of a new request, rounds the TTL up to milliseconds, and resets the fields that only the
    /// coordinator may set.
    pub(crate) fn checked(self, nodes: usize, permits: u32) -> Result<Self, Error> {
        self.check_limit(nodes)?;
        self.check_permits(permits)?;
        self.check_options(nodes)?;

        // A ttl within the drift allowance can never be valid, however fast the nodes are.
        let ttl = Duration::from_millis(millis(self.ttl));
        if validity(ttl, Duration::ZERO).is_none() {
            return Err(Error::TooSlow { ttl, spent: Duration::ZERO });
        }

        let first_hold = self.is_reentrant().then_some(1);
        Ok(Self { ttl, nth: first_hold, upgrades: false, fence: None, ..self })
    }

    pub(crate) fn check_limit(&self, nodes: usize) -> Result<(), Error> {
        let problem = match self.mode {
            Mode::Limited(0) => "a limit must be at least 1",
            Mode::Limited(_) if nodes > 1 => {
                "a limit needs a single node: over several, more holders than the limit could each get a majority"
            }
            _ => return Ok(()),
        };
        Err(Error::Configuration(problem.into()))
    }

    fn check_permits(&self, permits: u32) -> Result<(), Error> {
        let problem = match self.mode {
            Mode::Limited(limit) if !(1..=limit).contains(&permits) => {
                format!("permits must be between 1 and the limit of {limit}, not {permits}")
            }
            Mode::Exclusive | Mode::Shared if permits != 1 => {
                "permits need a limit: set the number of permits that the semaphore has".into()
            }
            _ => return Ok(()),
        };
        Err(Error::Configuration(problem))
    }

    fn check_options(&self, nodes: usize) -> Result<(), Error> {
        let Self { keys, ttl, label, .. } = self;
        let problem = if nodes == 0 {
            "a lock needs at least one node"
        } else if keys.is_empty() {
            "a request needs at least one key"
        } else if keys.len() > 1 && nodes > 1 {
            "a lock on several keys needs a single node, which can grant them atomically"
        } else if keys.len() > 1 && (self.is_reentrant() || self.mode != Mode::Exclusive) {
            "a lock on several keys can't be shared or reentrant"
        } else if ttl.is_zero() || *ttl > Duration::from_millis(MAX_MILLIS) {
            &format!("ttl must be between 1 and {MAX_MILLIS} milliseconds, not {ttl:?}")
        } else if label.len() > MAX_LABEL {
            &format!("a label has at most {MAX_LABEL} bytes, not {}", label.len())
        } else if !label.is_empty() && self.has_custom_owner() {
            "a label is a part of a generated owner, so it can't be combined with an owner"
        } else if self.takes_over && self.has_generated_owner() {
            "taking over a lock needs the owner that holds it"
        } else if self.is_reentrant() && self.has_generated_owner() {
            "a reentrant request needs an owner"
        } else if self.session && self.replicas.is_some() {
            // Replicas are waited for over a connection that is used only for that. The lease would end with it.
            "a lock that is bound to a session can't wait to be acknowledged by replicas"
        } else {
            return Ok(());
        };
        Err(Error::Configuration(problem.into()))
    }
}
