//! What is asked for, the module's commands for it, and the votes that come back.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, ServerError, Value, cmd, from_redis_value_ref};

use crate::clock::millis;
use crate::owner::Owner;
use crate::votes::Vote;

/// The longest that a read of a mailbox blocks.
pub(crate) const LONGEST_READ: Duration = Duration::from_secs(2);

/// A mailbox, with the id of a request or the cursor of a read.
#[derive(Clone, Debug)]
pub(crate) struct Via {
    pub(crate) mailbox: Arc<[u8]>,
    pub(crate) number: u64,
}

/// How many replicas must have a grant, and how long they are waited for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replicas {
    pub(crate) count: usize,
    pub(crate) within: Duration,
}

/// How long a request may wait for the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    Try,
    UpTo(Duration),
    Unlimited,
}

/// How holders of one lock stand to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Exclusive,
    Shared,
    Limited(u32),
}

/// What a node is asked about one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ask {
    /// Take the lock, without waiting. With a proposal the holder's fence is raised to it in the same breath.
    Take { propose: Option<u64> },
    /// Wait in the queue, for `timeout` milliseconds, or (0) without limit. Without a mailbox the request blocks, and
    /// asks for `blocking_ttl`.
    Queue { ttl: Duration, blocking_ttl: Duration, timeout: u64 },
    /// As `Take`, where the owner holds the lock already.
    Confirm { propose: Option<u64> },
    /// Restart the lease, and perhaps bind it to this connection. With the token to `reclaim`, a node in quarantine
    /// does that, too.
    Renew { ttl: Duration, binds: bool, reclaim: Option<u64> },
    /// Raise the fence of what this owner holds.
    Raise { to: u64 },
    /// Make an exclusive hold a shared one.
    Downgrade,
    /// Give back what this owner holds, or waits for.
    Release,
    /// Say that you are there.
    Ping,
    /// Fetch the outcomes of a mailbox, or create one.
    Read,
    /// Say after which time you close an idle connection.
    IdleLimit,
    /// Say which member of the cluster serves which slots.
    Slots,
    /// Commands of the caller's own.
    Other,
}

impl Ask {
    /// A renewal without options.
    pub(crate) fn renew(ttl: Duration) -> Self {
        Self::Renew { ttl, binds: false, reclaim: None }
    }

    /// Such a request may be sent twice, and is sent until it is answered.
    pub(crate) fn gives_back(self) -> bool {
        matches!(self, Self::Release | Self::Downgrade)
    }
}

/// What is locked, how, and for whom.
#[derive(Clone, Debug)]
pub(crate) struct Terms {
    pub(crate) keys: Arc<[Vec<u8>]>,
    pub(crate) owner: Owner,
    /// Whether the owner is generated for this acquisition. Then all that it holds comes from here.
    pub(crate) own: bool,
    /// The text at the end of a generated owner.
    pub(crate) label: String,
    /// Whether the owner holds the lock already, in another task or process.
    pub(crate) takes_over: bool,
    pub(crate) wait: Wait,
    /// Whether the watchdog renews the lease.
    pub(crate) renews: bool,
    pub(crate) max_hold: Duration,
    pub(crate) replicas: Option<Replicas>,
    pub(crate) mode: Mode,
    pub(crate) ttl: Duration,
    /// Whether the lease ends with the connection that it was taken over.
    pub(crate) session: bool,
    /// Which hold this is, where holds can be nested.
    pub(crate) nth: Option<u32>,
    /// Whether this hold makes a shared lock an exclusive one.
    pub(crate) upgrades: bool,
    /// The fence of the hold that this one is nested in.
    pub(crate) fence: Option<u64>,
}

impl Default for Terms {
    fn default() -> Self {
        Self {
            keys: Arc::default(),
            owner: Owner::nobody(),
            own: true,
            label: String::new(),
            takes_over: false,
            wait: Wait::Try,
            renews: true,
            // A guard that was leaked, or whose task hangs, gives the lock up after a server's longest default lease.
            max_hold: Duration::from_secs(24 * 60 * 60),
            replicas: None,
            mode: Mode::Exclusive,
            ttl: Duration::ZERO,
            session: false,
            nth: None,
            upgrades: false,
            fence: None,
        }
    }
}

impl Terms {
    /// For logs and errors: the keys as text.
    pub(crate) fn name(&self) -> String {
        let keys: Vec<_> = self.keys.iter().map(|key| key.escape_ascii().to_string()).collect();
        keys.join(" ")
    }

    /// Whether this is a hold inside another one.
    pub(crate) fn is_nested(&self) -> bool {
        self.nth > Some(1)
    }

    /// Whether this request is sent with `SESSION`. A wait never is: the renewal after its grant binds the lease.
    pub(crate) fn binds(&self, ask: Ask) -> bool {
        self.session && matches!(ask, Ask::Take { .. } | Ask::Confirm { .. } | Ask::Renew { binds: true, .. })
    }

    /// Whether this request would also bind a lease that the owner has already. `LOCK.ACQUIRE` gets `HELD` instead.
    pub(crate) fn moves_binding(&self, ask: Ask) -> bool {
        self.binds(ask) && (self.nth.is_some() || !matches!(ask, Ask::Take { .. }))
    }

    /// The replicas that this request has to wait for.
    pub(crate) fn replicas_for(&self, ask: Ask) -> Option<Replicas> {
        self.replicas.filter(|_| matches!(ask, Ask::Take { .. } | Ask::Confirm { .. } | Ask::Raise { .. }))
    }

    /// Whether a writer takes over a lease. A renewal succeeds in any mode, so the mode has to be looked up.
    fn checks_mode(&self, ask: Ask) -> bool {
        self.takes_over && self.mode == Mode::Exclusive && matches!(ask, Ask::Confirm { .. })
    }

    /// The commands for a request. The reply to the first one is the vote; [`Self::vote`] reads the others.
    pub(crate) fn commands(&self, ask: Ask, via: Option<&Via>) -> Vec<Cmd> {
        let raise = |to: u64| self.command("LOCK.FENCE", "").arg(to).take();
        let mut commands = vec![match ask {
            Ask::Take { .. } => self.take(self.ttl).arg(self.session.then_some("SESSION")).take(),
            Ask::Queue { ttl, blocking_ttl, timeout } => match via {
                Some(via) => {
                    self.take(ttl).arg(("WAIT", timeout)).arg(("VIA", &*via.mailbox, via.number)).take()
                }
                None => self.take(blocking_ttl).arg(("WAIT", timeout)).take(),
            },
            Ask::Confirm { .. } => self.renew(self.ttl, self.session),
            Ask::Renew { ttl, reclaim, .. } => {
                self.renew(ttl, self.binds(ask)).arg(reclaim.map(|token| ("RECLAIM", token))).take()
            }
            Ask::Raise { to } => raise(to),
            Ask::Downgrade => self.command("LOCK.DOWNGRADE", ""),
            Ask::Release => return self.release(),
            Ask::Read => match via {
                Some(via) => {
                    cmd("LOCK.NEXT").arg((&*via.mailbox, via.number, "WAIT", millis(LONGEST_READ))).take()
                }
                None => cmd("LOCK.NEXT").arg(("NEW", 0)).take(),
            },
            Ask::IdleLimit => cmd("CONFIG").arg(("GET", "timeout")).take(),
            Ask::Slots => cmd("CLUSTER").arg("SLOTS").take(),
            Ask::Ping | Ask::Other => cmd("PING"),
        }];

        if let Ask::Take { propose: Some(fence) } | Ask::Confirm { propose: Some(fence) } = ask {
            commands.push(raise(fence));
        }
        if self.checks_mode(ask) {
            commands.extend(self.keys.iter().map(|key| cmd("LOCK.INFO").arg(key).take()));
        }
        if let Some(replicas) = self.replicas_for(ask) {
            // WAIT covers only what its own connection has written. So only a reply that comes with a write counts as a
            // grant. `HELD` has none, and is followed by a renewal.
            commands.push(cmd("WAIT").arg(replicas.count).arg(millis(replicas.within)).take());
        }
        commands
    }

    /// The vote of a node, from the replies to [`Self::commands`].
    pub(crate) fn vote(&self, ask: Ask, replies: Vec<Value>) -> Vote {
        let proposes = matches!(ask, Ask::Take { propose: Some(_) } | Ask::Confirm { propose: Some(_) });
        let (grant, rest) = replies.split_at(replies.len().min(if proposes { 2 } else { 1 }));
        let vote = vote(grant);
        if vote.fence().is_none() {
            return vote;
        }

        if self.checks_mode(ask) && rest.iter().any(is_shared) {
            return Vote::Rejected(
                "the owner holds the lock shared: take it over with a shared request".into(),
            );
        }
        if let Some(Replicas { count: wanted, within }) = self.replicas_for(ask) {
            let count = rest.last().and_then(|count| from_redis_value_ref(count).ok()).unwrap_or(0);
            if count < wanted {
                return Vote::Unreachable(format!(
                    "acknowledged by {count} of {wanted} replicas within {within:?}"
                ));
            }
        }
        vote
    }

    pub(crate) fn command(&self, single: &str, several: &str) -> Cmd {
        let mut command = Cmd::with_capacity(8, 192);
        match &self.keys[..] {
            [key] => command.arg(single).arg(key),
            keys => command.arg(several).arg(keys.len()).arg(keys),
        };
        command.arg(self.owner.as_bytes()).take()
    }

    fn take(&self, ttl: Duration) -> Cmd {
        let single = if self.nth.is_some() { "LOCK.REENTER" } else { "LOCK.ACQUIRE" };
        let mut command = self.command(single, "LOCK.MACQUIRE");
        command.arg(millis(ttl));

        match self.mode {
            Mode::Exclusive => &mut command,
            Mode::Shared => command.arg("SHARED"),
            Mode::Limited(limit) => command.arg(("SHARED", "LIMIT", limit)),
        };
        command.arg(self.nth.map(|nth| ("HOLD", nth))).take()
    }

    fn renew(&self, ttl: Duration, binds: bool) -> Cmd {
        self.command("LOCK.RENEW", "LOCK.MRENEW").arg(millis(ttl)).arg(binds.then_some("SESSION")).take()
    }

    /// A release that also ends the owner's wait. `LOCK.MRELEASE` does not do that by itself.
    pub(crate) fn withdrawal(&self) -> Vec<Cmd> {
        let mut commands = self.release();
        if let [first, _, ..] = &self.keys[..] {
            commands.insert(0, cmd("LOCK.RELEASE").arg(first).arg(self.owner.as_bytes()).arg("ALL").take());
        }
        commands
    }

    fn release(&self) -> Vec<Cmd> {
        let mut release = self.command("LOCK.RELEASE", "LOCK.MRELEASE");
        match (self.keys.len(), self.nth) {
            // An inner hold, which may safely be given back twice.
            (1, Some(nth)) if nth > 1 => _ = release.arg("HOLD").arg(nth),
            (1, _) => _ = release.arg("ALL"),
            _ => {}
        }
        let downgrade = self.upgrades.then(|| self.command("LOCK.DOWNGRADE", ""));
        [release].into_iter().chain(downgrade).collect()
    }
}

/// Whether a reply of `LOCK.INFO` shows a shared lock.
fn is_shared(info: &Value) -> bool {
    let is =
        |value: &Value, text: &str| from_redis_value_ref::<String>(value).is_ok_and(|value| value == text);
    info.as_map_iter()
        .is_some_and(|mut fields| fields.any(|(name, value)| is(name, "mode") && is(value, "shared")))
}

/// What a node answered.
fn vote(replies: &[Value]) -> Vote {
    let Some((first, raised)) = replies.split_first() else { return Vote::Refused };
    match (read(first), raised) {
        // What the fence was raised to; an answer of another kind leaves it as it was granted.
        (Vote::Granted(fence), [Value::Int(raised)]) => {
            Vote::Granted(u64::try_from(*raised).unwrap_or(0).max(fence))
        }
        (vote, _) => vote,
    }
}

fn read(reply: &Value) -> Vote {
    match reply {
        Value::Nil => Vote::Refused,
        Value::Int(number) if *number >= 0 => Vote::Granted(number.unsigned_abs()),
        // REENTER: hold count and fence. Commands over several keys: an answer for each.
        Value::Array(items) => match items.last() {
            Some(last) if !items.contains(&Value::Nil) => read(last),
            _ => Vote::Refused,
        },
        Value::SimpleString(text) if text == "PONG" => Vote::Granted(0),
        Value::ServerError(error) => refusal(error),
        other => Vote::Unreachable(format!("an answer of unknown shape: {other:?}")),
    }
}

/// A server's error, in its own words where they say what to do.
fn words(error: &ServerError) -> String {
    match (error.code(), error.details()) {
        ("ERR", Some(details)) if details.starts_with("unknown command") && details.contains("LOCK.") => {
            "ERR the module redislock is not loaded".to_owned()
        }
        ("NOAUTH", _) => "NOAUTH the server wants a password, as in redis://:PASSWORD@HOST:PORT".to_owned(),
        (code, Some(details)) => format!("{code} {details}"),
        (code, None) => code.to_owned(),
    }
}

/// An error says either that the server can't serve the request at present, or that the request is wrong.
pub(crate) fn refusal(error: &ServerError) -> Vote {
    match error.code() {
        "HELD" => {
            let fence = error.details().and_then(|details| details.split(' ').next()?.parse().ok());
            fence.map_or_else(|| Vote::Rejected(words(error)), Vote::Held)
        }
        "QUEUEFULL" | "QUARANTINE" | "UNBLOCKED" | "LOADING" | "READONLY" | "MASTERDOWN" | "NOREPLICAS"
        | "MISCONF" | "OOM" | "CLUSTERDOWN" | "TRYAGAIN" | "MOVED" | "ASK" | "BUSY" | "NOMAILBOX" => {
            Vote::Unreachable(words(error))
        }
        "ERR" if error.details().is_some_and(|text| text.starts_with("max number of clients")) => {
            Vote::Unreachable(words(error))
        }
        _ => Vote::Rejected(words(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(keys: &[&str], mode: Mode, session: bool, nth: Option<u32>) -> Terms {
        Terms {
            keys: keys.iter().map(|key| key.as_bytes().to_vec()).collect(),
            owner: Owner::new("A").unwrap(),
            mode,
            ttl: Duration::from_secs(1),
            session,
            nth,
            ..Terms::default()
        }
    }

    fn check(terms: &Terms, ask: Ask, expected: &str) {
        let show = |command: &Cmd| {
            let args = command.args_iter().map(|arg| match arg {
                redis::Arg::Simple(bytes) => String::from_utf8_lossy(bytes).into_owned(),
                _ => "?".to_owned(),
            });
            args.collect::<Vec<_>>().join(" ")
        };
        let commands: Vec<_> = terms.commands(ask, None).iter().map(show).collect();
        assert_eq!(commands.join("; "), expected);
    }

    fn parsed(wire: &str) -> Value {
        redis::parse_redis_value(wire.as_bytes()).unwrap()
    }

    #[test]
    fn commands_are_spelled_as_the_contract_says() {
        let plain = terms(&["k"], Mode::Exclusive, false, None);
        check(&plain, Ask::Take { propose: None }, "LOCK.ACQUIRE k A 1000");
        check(&plain, Ask::Take { propose: Some(7) }, "LOCK.ACQUIRE k A 1000; LOCK.FENCE k A 7");
        check(
            &plain,
            Ask::Queue { ttl: plain.ttl * 30, blocking_ttl: plain.ttl, timeout: 0 },
            "LOCK.ACQUIRE k A 1000 WAIT 0",
        );
        check(&plain, Ask::Confirm { propose: Some(7) }, "LOCK.RENEW k A 1000; LOCK.FENCE k A 7");
        check(&plain, Ask::Release, "LOCK.RELEASE k A ALL");
        let reclaim = Ask::Renew { ttl: plain.ttl, binds: false, reclaim: Some(7) };
        check(&plain, reclaim, "LOCK.RENEW k A 1000 RECLAIM 7");
        let limited = terms(&["k"], Mode::Limited(3), true, None);
        check(
            &limited,
            Ask::Queue { ttl: plain.ttl * 30, blocking_ttl: plain.ttl, timeout: 5 },
            "LOCK.ACQUIRE k A 1000 SHARED LIMIT 3 WAIT 5",
        );
        check(&limited, Ask::Confirm { propose: None }, "LOCK.RENEW k A 1000 SESSION");
        let mut nested = terms(&["k"], Mode::Exclusive, false, Some(2));
        check(&nested, Ask::Take { propose: None }, "LOCK.REENTER k A 1000 HOLD 2");
        check(&nested, Ask::Release, "LOCK.RELEASE k A HOLD 2");
        nested.upgrades = true;
        check(&nested, Ask::Release, "LOCK.RELEASE k A HOLD 2; LOCK.DOWNGRADE k A");
        let several = terms(&["x", "y"], Mode::Exclusive, false, None);
        check(
            &several,
            Ask::Queue { ttl: plain.ttl * 30, blocking_ttl: plain.ttl, timeout: 7 },
            "LOCK.MACQUIRE 2 x y A 1000 WAIT 7",
        );
        check(&several, reclaim, "LOCK.MRENEW 2 x y A 1000 RECLAIM 7");
        check(&several, Ask::Release, "LOCK.MRELEASE 2 x y A");
    }

    #[test]
    fn b102_nulls_and_integers_read_alike_in_both_protocols() {
        for null in ["$-1\r\n", "*-1\r\n", "_\r\n"] {
            assert_eq!(vote(&[parsed(null)]), Vote::Refused, "{null:?}");
        }
        assert_eq!(vote(&[parsed(":9007199254740991\r\n")]), Vote::Granted((1 << 53) - 1));
        assert_eq!(vote(&[parsed("*2\r\n:1\r\n:7\r\n")]), Vote::Granted(7));
        assert_eq!(vote(&[parsed(":5\r\n"), parsed(":9\r\n")]), Vote::Granted(9));
        assert_eq!(vote(&[parsed(":5\r\n"), parsed("-ERR token is too far ahead\r\n")]), Vote::Granted(5));
    }

    #[test]
    fn b104_queued_is_no_grant() {
        assert!(matches!(vote(&[parsed("+QUEUED\r\n")]), Vote::Unreachable(_)));
        assert!(matches!(vote(&[parsed("+OK\r\n")]), Vote::Unreachable(_)));
    }

    #[test]
    fn b11_b83_what_is_wrong_is_told_from_what_may_pass() {
        for error in ["ERR ttl must be between 1 and 5 milliseconds", "WRONGTYPE Operation", "NOPERM no"] {
            assert_eq!(vote(&[parsed(&format!("-{error}\r\n"))]), Vote::Rejected(error.into()));
        }
        for error in
            ["UNBLOCKED the role changed", "READONLY You can't", "LOADING Redis is", "QUARANTINE 5000"]
        {
            assert_eq!(vote(&[parsed(&format!("-{error}\r\n"))]), Vote::Unreachable(error.into()));
        }
        assert_eq!(vote(&[parsed("-HELD 42 by this owner\r\n")]), Vote::Held(42));
    }
}
