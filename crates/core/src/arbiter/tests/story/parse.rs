//! Reads the arguments of a story's steps.

use crate::fence::Fence;
use crate::key::{Db, Key, KeyBuf};
use crate::lock::{Holds, Limit, Mode};
use crate::request::{AcquireKind, AcquireParams, ReleaseScope, Renewal, User, Wait};
use crate::session::Client;
use crate::time::shorthand::ms;
use crate::time::{Moment, Ttl};
use core::str::FromStr;
use std::vec::Vec;

/// Parses `k`, which is in database 0, or `1:k`.
pub(super) fn key(word: &str) -> KeyBuf {
    let (db, name) = word.split_once(':').unwrap_or(("0", word));

    KeyBuf { db: Db(number(db)), name: name.as_bytes().into() }
}

pub(super) fn number<T: FromStr>(word: &str) -> T {
    word.parse().unwrap_or_else(|_| panic!("not a number: {word}"))
}

pub(super) fn token(word: &str) -> Fence {
    Fence::new(number(word)).unwrap()
}

pub(super) fn holds(word: &str) -> Holds {
    Holds::new(number(word)).unwrap()
}

pub(super) fn session(word: &str) -> Client {
    Client::bound(number(word)).unwrap()
}

/// A step such as `A acquire k,l 100 wait ever`.
pub(super) struct Request<'a> {
    pub(super) owner: &'a str,
    pub(super) keys: Vec<KeyBuf>,
    /// The words after the keys.
    pub(super) arguments: &'a [&'a str],
}

impl<'a> Request<'a> {
    pub(super) fn new(owner: &'a str, keys: &str, arguments: &'a [&'a str]) -> Self {
        Self { owner, keys: keys.split(',').map(key).collect(), arguments }
    }

    pub(super) fn borrowed_keys(&self) -> Vec<Key<'_>> {
        self.keys.iter().map(KeyBuf::as_key).collect()
    }

    pub(super) fn acquire_params(&self, kind: AcquireKind) -> AcquireParams {
        AcquireParams {
            ttl: self.ttl(),
            mode: if self.has("shared") { Mode::Shared(self.limit()) } else { Mode::Exclusive },
            names_permits: self.has("permits"),
            client: self.client(),
            kind,
        }
    }

    pub(super) fn wait(&self, now: Moment) -> Option<Wait> {
        let until = match self.value_of("wait")? {
            "ever" => None,
            timeout => Some(now.plus(ms(number(timeout)))),
        };

        Some(Wait { until, user: User(0) })
    }

    /// The owners of the option HOLDING.
    pub(super) fn holding(&self) -> Vec<&'a [u8]> {
        self.value_of("holding").into_iter().flat_map(|owners| owners.split(',')).map(str::as_bytes).collect()
    }

    pub(super) fn hold(&self) -> Option<Holds> {
        self.value_of("hold").map(holds)
    }

    pub(super) fn renewal(&self) -> Renewal {
        Renewal { ttl: self.ttl(), client: self.client(), reclaim: None, only_extends: self.has("gt") }
    }

    pub(super) fn release_scope(&self) -> ReleaseScope {
        match self.hold() {
            _ if self.has("all") => ReleaseScope::All,
            Some(hold) => ReleaseScope::Nth(hold),
            None => ReleaseScope::One,
        }
    }

    fn ttl(&self) -> Ttl {
        Ttl::new(ms(number(self.arguments[0]))).unwrap()
    }

    fn limit(&self) -> Limit {
        let limit = self.value_of("limit").map_or(Limit::NONE, |limit| Limit::new(number(limit)).unwrap());

        self.value_of("permits").map_or(limit, |permits| limit.with_permits(number(permits)).unwrap())
    }

    /// `session 7` binds the lease to connection 7. `by 7` only says that this connection sends the request.
    fn client(&self) -> Option<Client> {
        self.value_of("session").map(session).or_else(|| Client::new(number(self.value_of("by")?)))
    }

    fn has(&self, option: &str) -> bool {
        self.arguments.contains(&option)
    }

    fn value_of(&self, option: &str) -> Option<&'a str> {
        let index = self.arguments.iter().position(|word| *word == option)?;

        Some(self.arguments[index + 1])
    }
}
