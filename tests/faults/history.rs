//! The history of a run: every request, with its timing and its reply.

use std::fmt;
use std::time::Duration;

use redislock_testkit::Reply;

use crate::receipts;

/// Time since the run began, on one monotonic clock.
pub(crate) type At = Duration;

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    /// LOCK.ACQUIRE, or LOCK.MACQUIRE for several keys.
    Acquire,
    /// LOCK.REENTER with this value of HOLD.
    Reenter(u32),
    /// LOCK.RENEW or LOCK.MRENEW.
    Renew,
    /// LOCK.RELEASE ... ALL or LOCK.MRELEASE.
    Release,
    /// LOCK.GUARD of an INCR.
    Guard,
    /// LOCK.INFO.
    Info,
    /// LOCK.WAITERS.
    Waiters,
    /// A read of the key's [`receipts`].
    Receipts,
    /// ECHO of the owner, to detect replies that are matched to the wrong request.
    Echo,
    /// A disconnect, by either side.
    Close,
}

/// The requested lock mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Exclusive,
    /// With this LIMIT, if any.
    Shared(Option<u32>),
}

/// A request. Fields that don't apply to its verb are ignored.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) verb: Verb,
    pub(crate) keys: Vec<String>,
    pub(crate) owner: String,
    pub(crate) ttl: u64,
    pub(crate) mode: Mode,
    /// Above 1 only with a limit.
    pub(crate) permits: u32,
    pub(crate) wait: Option<u64>,
    pub(crate) session: bool,
    /// The token for the RECLAIM option of a renewal.
    pub(crate) reclaim: Option<i64>,
}

impl Request {
    /// A request without a TTL and without options.
    pub(crate) fn new(verb: Verb, keys: &[&str], owner: String) -> Self {
        Self {
            verb,
            keys: keys.iter().map(|key| (*key).to_owned()).collect(),
            owner,
            ttl: 0,
            mode: Mode::Exclusive,
            permits: 1,
            wait: None,
            session: false,
            reclaim: None,
        }
    }

    /// The command and its arguments. Empty for a disconnect.
    pub(crate) fn words(&self) -> Vec<String> {
        let several = self.keys.len() > 1;
        let (name, has_owner, has_ttl) = match self.verb {
            Verb::Acquire => (if several { "LOCK.MACQUIRE" } else { "LOCK.ACQUIRE" }, true, true),
            Verb::Reenter(_) => ("LOCK.REENTER", true, true),
            Verb::Renew => (if several { "LOCK.MRENEW" } else { "LOCK.RENEW" }, true, true),
            Verb::Release => (if several { "LOCK.MRELEASE" } else { "LOCK.RELEASE" }, true, false),
            Verb::Guard => return self.guarded_write(),
            Verb::Info => ("LOCK.INFO", false, false),
            Verb::Waiters => ("LOCK.WAITERS", false, false),
            Verb::Receipts => return receipts::read(self),
            Verb::Echo => return vec!["ECHO".to_owned(), self.owner.clone()],
            Verb::Close => return Vec::new(),
        };
        let mut words = vec![name.to_owned()];
        words.extend(several.then(|| self.keys.len().to_string()));
        words.extend(self.keys.iter().cloned());
        words.extend(has_owner.then(|| self.owner.clone()));
        words.extend(has_ttl.then(|| self.ttl.to_string()));
        if self.verb == Verb::Release && !several {
            words.push("ALL".to_owned());
        }
        self.push_options(&mut words);
        words
    }

    fn guarded_write(&self) -> Vec<String> {
        let lock = &self.keys[0];
        // The hash tag puts the counter into the lock's slot.
        let counter =
            if lock.contains('{') { format!("{lock}:writes") } else { format!("{{{lock}}}:writes") };

        ["LOCK.GUARD", lock, &self.owner, "INCR", &counter].map(str::to_owned).into()
    }

    fn push_options(&self, words: &mut Vec<String>) {
        let mut push = |name: &str, value: Option<String>| {
            words.push(name.to_owned());
            words.extend(value);
        };
        if let Verb::Reenter(hold) = self.verb {
            push("HOLD", Some(hold.to_string()));
        }
        if self.takes() {
            if let Mode::Shared(limit) = self.mode {
                push("SHARED", None);
                limit.into_iter().for_each(|limit| push("LIMIT", Some(limit.to_string())));
            }
            if self.permits > 1 {
                push("PERMITS", Some(self.permits.to_string()));
            }
            self.wait.into_iter().for_each(|wait| push("WAIT", Some(wait.to_string())));
        }
        if self.session && (self.takes() || self.verb == Verb::Renew) {
            push("SESSION", None);
        }
        if let Some(token) = self.reclaim {
            push("RECLAIM", Some(token.to_string()));
        }
    }

    /// Whether the request acquires or reenters a lock.
    pub(crate) fn takes(&self) -> bool {
        matches!(self.verb, Verb::Acquire | Verb::Reenter(_))
    }
}

/// The result of a request for one of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The owner holds the lock with this fencing token.
    Held(i64),
    /// The owner has released the lock.
    GivenBack,
    /// The guarded command ran.
    Ran,
    /// Null or `NOTHELD`. Also the valid reply to any read-only request.
    No,
    /// An error: nothing has changed.
    Error,
    /// No reply arrived. The request may have been executed, or may be executed later.
    Lost,
}

/// A request and its reply.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) client: usize,
    pub(crate) request: Request,
    pub(crate) sent: At,
    /// When the reply arrived, or the client gave up.
    pub(crate) ended: At,
    pub(crate) reply: Option<Reply>,
    /// Whether the request timed out on a connection without network faults.
    pub(crate) ignored: bool,
}

impl Event {
    /// The result for the request's `nth` key, or `None` if the reply is not valid for this verb.
    pub(crate) fn outcome(&self, nth: usize) -> Option<Outcome> {
        let Some(reply) = &self.reply else { return Some(Outcome::Lost) };
        let several = self.request.keys.len() > 1;
        let reply = match (reply, self.request.verb) {
            (Reply::Error(error), Verb::Guard) if error.starts_with("NOTHELD") => return Some(Outcome::No),
            (Reply::Error(_), _) => return Some(Outcome::Error),
            (Reply::Array(all), Verb::Renew | Verb::Release) if several => all.get(nth)?,
            (reply, _) => reply,
        };
        match (reply, self.request.verb) {
            (Reply::Nil, Verb::Echo | Verb::Guard) => None,
            (Reply::Nil, _) => Some(Outcome::No),
            (Reply::Int(fence), Verb::Acquire | Verb::Renew) => Some(Outcome::Held(*fence)),
            (Reply::Int(_), Verb::Guard) => Some(Outcome::Ran),
            (Reply::Int(0), Verb::Release) => Some(Outcome::GivenBack),
            (Reply::Array(both), Verb::Reenter(hold)) => match both[..] {
                [Reply::Int(holds), Reply::Int(fence)] if holds == i64::from(hold) => {
                    Some(Outcome::Held(fence))
                }
                _ => None,
            },
            (Reply::Array(_) | Reply::Map(_), Verb::Info | Verb::Waiters | Verb::Receipts) => {
                Some(Outcome::No)
            }
            (Reply::Bulk(text), Verb::Echo) if *text == self.request.owner.as_bytes() => Some(Outcome::No),
            _ => None,
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |at: At| at.as_secs_f64() * 1e3;
        let words = match self.request.verb {
            Verb::Close => "(the connection ends)".to_owned(),
            _ => self.request.words().join(" "),
        };
        let reply = match &self.reply {
            Some(Reply::Array(line)) if self.request.verb == Verb::Waiters => {
                let owners = line.iter().map(|waiter| waiter.field("owner").text());
                format!("waiting: {}", owners.collect::<Vec<_>>().join(" "))
            }
            Some(reply) => format!("{reply:?}"),
            None => "no answer".to_owned(),
        };
        let (sent, ended, client) = (ms(self.sent), ms(self.ended), self.client);
        write!(f, "{sent:>10.2} to {ended:>10.2} ms  client {client:<3} {words}  ->  {reply}")
    }
}

/// The requests, faults and server states of a run.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// Sorted by send time.
    pub(crate) events: Vec<Event>,
    /// The log of injected faults.
    pub(crate) faults: Vec<(At, String)>,
    /// The samples of each member, in chronological order. Only groups with `sync-long-leases` are sampled.
    pub(crate) samples: Vec<Vec<Sample>>,
}

/// A server's state at one time, from INFO.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    pub(crate) at: At,
    /// Changes with each restart.
    pub(crate) run_id: String,
    pub(crate) is_primary: bool,
    pub(crate) has_majority: bool,
    pub(crate) has_all_in_sync: bool,
}

impl History {
    /// How many requests for a lock were granted.
    pub(crate) fn grants(&self) -> usize {
        self.successes().filter(|request| request.takes()).count()
    }

    /// How many reclaims succeeded.
    pub(crate) fn reclaims(&self) -> usize {
        self.successes().filter(|request| request.reclaim.is_some()).count()
    }

    /// The requests that were answered with a token.
    fn successes(&self) -> impl Iterator<Item = &Request> {
        let is_held = |event: &&Event| matches!(event.outcome(0), Some(Outcome::Held(_)));
        self.events.iter().filter(is_held).map(|event| &event.request)
    }

    /// Whether a slot migration overlapped this request.
    pub(crate) fn moves_slot_during(&self, event: &Event) -> bool {
        self.has_fault(&["MoveSlot"], event.sent, event.ended)
    }

    /// Whether a primary's crash, up to its restart or its replacement, overlapped this interval.
    pub(crate) fn kills_primary_between(&self, from: At, until: At) -> bool {
        self.has_fault(&["Promote", "Sentinel", "KillPrimary"], from, until)
    }

    /// Whether a primary was paused in the last second of this request. On a busy machine, a pause can outlast a timeout.
    pub(crate) fn is_stopped_at_end_of(&self, event: &Event) -> bool {
        self.has_fault(&["SIGSTOP"], event.ended.saturating_sub(Duration::from_secs(1)), event.ended)
    }

    fn has_fault(&self, kinds: &[&str], from: At, until: At) -> bool {
        let notes = self.faults.iter().filter(|(_, note)| kinds.iter().any(|kind| note.starts_with(kind)));
        let last = notes.take_while(|(at, _)| *at <= until).last();

        last.is_some_and(|(at, note)| note.ends_with("begins") || *at >= from)
    }

    /// Formats the requests for `key` in this interval, and all faults up to `until`, one per line.
    pub(crate) fn excerpt(&self, key: &str, from: At, until: At) -> String {
        let near = |event: &&Event| {
            event.sent <= until && event.ended >= from && event.request.keys.iter().any(|name| name == key)
        };
        let events = self.events.iter().filter(near).map(|event| (event.sent, event.to_string()));
        let faults = self.faults.iter().filter(|(at, _)| *at <= until);
        let faults =
            faults.map(|(at, what)| (*at, format!("{:>10.2} ms  ==== {what}", at.as_secs_f64() * 1e3)));
        let mut lines: Vec<_> = events.chain(faults).collect();
        lines.sort();
        lines.into_iter().map(|(_, line)| line).collect::<Vec<_>>().join("\n")
    }
}
