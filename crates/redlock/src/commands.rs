//! The module's commands for each question, and the votes that their replies stand for.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, ServerError, Value, cmd, from_redis_value_ref};
use redislock_redlock::{Ask, Mode, Question, Replicas, Terms, UNACKNOWLEDGED, Vote, millis};

/// The longest that a read of a mailbox blocks.
pub(crate) const LONGEST_READ: Duration = Duration::from_secs(2);

/// A mailbox, with the id of a request or the cursor of a read.
#[derive(Clone, Debug)]
pub(crate) struct Via {
    pub(crate) mailbox: Arc<[u8]>,
    pub(crate) number: u64,
}

/// What the locker asks of a server for itself or for its caller. The question is [`Ask::Other`].
#[derive(Clone, Debug)]
pub(crate) enum Errand {
    /// Fetch the outcomes of a mailbox, or create one.
    Read,
    /// Tell after which time an idle connection is closed.
    IdleLimit,
    /// Tell which member of the cluster serves which slots.
    Slots,
    /// Run a caller's own commands. In a cluster they are for this slot.
    Commands { commands: Arc<[Cmd]>, slot: Option<u16> },
}

/// A question as it is written to a connection.
pub(crate) struct Message {
    pub(crate) question: Question,
    pub(crate) errand: Option<Errand>,
    pub(crate) via: Option<Via>,
    /// Whether a cluster has redirected it with `ASK`.
    pub(crate) follows_ask: bool,
}

impl Message {
    pub(crate) fn commands(&self) -> Vec<Cmd> {
        let Question { terms, ask, ends_wait, .. } = &self.question;
        let commands = match (&self.errand, &self.via) {
            (None, _) if *ends_wait => withdrawal(terms),
            (None, via) => commands(terms, *ask, via.as_ref()),
            (Some(Errand::Read), Some(via)) => {
                vec![cmd("LOCK.NEXT").arg((&*via.mailbox, via.number, "WAIT", millis(LONGEST_READ))).take()]
            }
            (Some(Errand::Read), None) => vec![cmd("LOCK.NEXT").arg(("NEW", 0)).take()],
            (Some(Errand::IdleLimit), _) => vec![cmd("CONFIG").arg(("GET", "timeout")).take()],
            (Some(Errand::Slots), _) => vec![cmd("CLUSTER").arg("SLOTS").take()],
            (Some(Errand::Commands { commands, .. }), _) => commands.to_vec(),
        };

        if self.follows_ask {
            return commands.into_iter().flat_map(|command| [cmd("ASKING"), command]).collect();
        }
        commands
    }
}

/// Whether a writer takes over a lease. A renewal succeeds in any mode, so the mode has to be looked up.
fn checks_mode(terms: &Terms, ask: Ask) -> bool {
    terms.takes_over && terms.mode == Mode::Exclusive && matches!(ask, Ask::Confirm { .. })
}

/// The commands for a question. The reply to the first one is the vote; [`vote`] reads the others, too.
pub(crate) fn commands(terms: &Terms, ask: Ask, via: Option<&Via>) -> Vec<Cmd> {
    let raise = |to: u64| command(terms, "LOCK.FENCE", "").arg(to).take();
    let mailbox = via.map(|via| ("VIA", &*via.mailbox, via.number));

    let mut commands = vec![match ask {
        Ask::Take { .. } => {
            take(terms, terms.ttl).arg(terms.session.then_some("SESSION")).arg(mailbox).take()
        }
        Ask::Queue { ttl, blocking_ttl, timeout } => {
            let ttl = if via.is_some() { ttl } else { blocking_ttl };
            take(terms, ttl).arg(("WAIT", timeout)).arg(mailbox).take()
        }
        Ask::Confirm { .. } => renew(terms, terms.ttl, terms.session),
        Ask::Renew { ttl, reclaim, .. } => {
            renew(terms, ttl, terms.binds(ask)).arg(reclaim.map(|token| ("RECLAIM", token))).take()
        }
        Ask::Raise { to } => raise(to),
        Ask::Downgrade => command(terms, "LOCK.DOWNGRADE", ""),
        Ask::Release => return release(terms),
        Ask::Ping | Ask::Other => cmd("PING"),
    }];

    if let Ask::Take { propose: Some(fence) } | Ask::Confirm { propose: Some(fence) } = ask {
        commands.push(raise(fence));
    }
    if checks_mode(terms, ask) {
        commands.extend(terms.keys.iter().map(|key| cmd("LOCK.INFO").arg(key).take()));
    }
    if let Some(replicas) = terms.replicas_for(ask) {
        // WAIT covers only what its own connection has written. So only a reply that comes with a write counts as a
        // grant. `HELD` has none, and is followed by a renewal.
        commands.push(cmd("WAIT").arg(replicas.count).arg(millis(replicas.within)).take());
    }
    commands
}

/// The beginning of a command for one key or for several: its name, the keys and the owner.
pub(crate) fn command(terms: &Terms, single: &str, several: &str) -> Cmd {
    let mut command = Cmd::with_capacity(8, 192);
    match &terms.keys[..] {
        [key] => command.arg(single).arg(key),
        keys => command.arg(several).arg(keys.len()).arg(keys),
    };
    command.arg(&*terms.owner).take()
}

fn take(terms: &Terms, ttl: Duration) -> Cmd {
    let single = if terms.nth.is_some() { "LOCK.REENTER" } else { "LOCK.ACQUIRE" };
    let mut command = command(terms, single, "LOCK.MACQUIRE");
    command.arg(millis(ttl));

    match terms.mode {
        Mode::Exclusive => &mut command,
        Mode::Shared => command.arg("SHARED"),
        Mode::Limited(limit) => command.arg(("SHARED", "LIMIT", limit)),
    };
    command.arg(terms.nth.map(|nth| ("HOLD", nth))).take()
}

fn renew(terms: &Terms, ttl: Duration, binds: bool) -> Cmd {
    command(terms, "LOCK.RENEW", "LOCK.MRENEW").arg(millis(ttl)).arg(binds.then_some("SESSION")).take()
}

/// A release that also ends the owner's wait. `LOCK.MRELEASE` does not do that by itself.
fn withdrawal(terms: &Terms) -> Vec<Cmd> {
    let mut commands = release(terms);
    if let [first, _, ..] = &terms.keys[..] {
        commands.insert(0, cmd("LOCK.RELEASE").arg(first).arg(&*terms.owner).arg("ALL").take());
    }
    commands
}

fn release(terms: &Terms) -> Vec<Cmd> {
    let mut release = command(terms, "LOCK.RELEASE", "LOCK.MRELEASE");
    match (terms.keys.len(), terms.nth) {
        // An inner hold, which may safely be released twice.
        (1, Some(nth)) if nth > 1 => _ = release.arg("HOLD").arg(nth),
        (1, _) => _ = release.arg("ALL"),
        _ => {}
    }

    let downgrade = terms.upgrades.then(|| command(terms, "LOCK.DOWNGRADE", ""));
    [release].into_iter().chain(downgrade).collect()
}

/// The vote of a node, from the replies to [`commands`]. There is at least one.
pub(crate) fn vote(terms: &Terms, ask: Ask, replies: &[Value]) -> Vote {
    let proposes = matches!(ask, Ask::Take { propose: Some(_) } | Ask::Confirm { propose: Some(_) });
    let (grant, rest) = replies.split_at(replies.len().min(if proposes { 2 } else { 1 }));
    let vote = match (read(terms, ask, &grant[0]), grant.get(1)) {
        // What the fence was raised to. A reply of another kind leaves it as it was granted.
        (Vote::Granted(fence), Some(Value::Int(raised))) => {
            Vote::Granted(u64::try_from(*raised).unwrap_or(0).max(fence))
        }
        (vote, _) => vote,
    };
    if vote.fence().is_none() {
        return vote;
    }

    if checks_mode(terms, ask) && rest.iter().any(is_shared) {
        return Vote::Rejected("the owner holds the lock shared: take it over with a shared request".into());
    }
    if let Some(Replicas { count: wanted, within }) = terms.replicas_for(ask) {
        let count = rest.last().and_then(|count| from_redis_value_ref(count).ok()).unwrap_or(0);
        if count < wanted {
            return Vote::Unreachable(format!(
                "{UNACKNOWLEDGED} {count} of {wanted} replicas within {within:?}"
            ));
        }
    }
    vote
}

/// Whether a reply of `LOCK.INFO` shows a shared lock.
fn is_shared(info: &Value) -> bool {
    let is =
        |value: &Value, text: &str| from_redis_value_ref::<String>(value).is_ok_and(|value| value == text);
    info.as_map_iter()
        .is_some_and(|mut fields| fields.any(|(name, value)| is(name, "mode") && is(value, "shared")))
}

/// Reads the reply to the first command of a question. A reply that this command never gives is an error.
fn read(terms: &Terms, ask: Ask, reply: &Value) -> Vote {
    let has_several_keys = terms.keys.len() > 1;
    let renews = matches!(ask, Ask::Renew { .. } | Ask::Confirm { .. });
    let reenters = terms.nth.is_some() && matches!(ask, Ask::Take { .. } | Ask::Queue { .. });

    let vote = match reply {
        Value::SimpleString(text) if ask == Ask::Ping && text == "PONG" => Some(Vote::Granted(0)),
        Value::Array(each) if has_several_keys && (renews || ask == Ask::Release) => {
            read_each(ask, each).filter(|_| each.len() == terms.keys.len())
        }
        Value::Array(pair) if reenters => match &pair[..] {
            [Value::Int(1..), token @ Value::Int(_)] => read_one(ask, token),
            _ => None,
        },
        Value::Int(_) if has_several_keys && renews => None,
        _ => read_one(ask, reply),
    };
    vote.unwrap_or_else(|| Vote::Rejected(format!("an answer of unknown shape: {reply:?}")))
}

/// Reads a token, the number of holds that a release has left, Null, or an error.
fn read_one(ask: Ask, reply: &Value) -> Option<Vote> {
    match reply {
        Value::Int(number @ 1..) => Some(Vote::Granted(number.unsigned_abs())),
        Value::Int(0) if matches!(ask, Ask::Release | Ask::Ping | Ask::Other) => Some(Vote::Granted(0)),
        Value::Nil => Some(Vote::Refused),
        Value::ServerError(error) => Some(refusal(error)),
        _ => None,
    }
}

/// The worst of the replies for several keys: Null, or else an error, or else the lowest token.
fn read_each(ask: Ask, replies: &[Value]) -> Option<Vote> {
    let votes: Vec<Vote> = replies.iter().map(|reply| read_one(ask, reply)).collect::<Option<_>>()?;
    votes.into_iter().min_by_key(|vote| (*vote != Vote::Refused, vote.fence()))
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
            owner: b"A"[..].into(),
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
        let commands: Vec<_> = commands(terms, ask, None).iter().map(show).collect();
        assert_eq!(commands.join("; "), expected);
    }

    fn parsed(wire: &str) -> Value {
        redis::parse_redis_value(wire.as_bytes()).unwrap()
    }

    /// The vote that these replies to a request for one key stand for.
    fn taken(replies: &[Value]) -> Vote {
        let terms = terms(&["k"], Mode::Exclusive, false, Some(1));
        vote(&terms, Ask::Take { propose: (replies.len() > 1).then_some(9) }, replies)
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
            assert_eq!(taken(&[parsed(null)]), Vote::Refused, "{null:?}");
        }
        assert_eq!(taken(&[parsed(":9007199254740991\r\n")]), Vote::Granted((1 << 53) - 1));
        assert_eq!(taken(&[parsed("*2\r\n:1\r\n:7\r\n")]), Vote::Granted(7));
        assert_eq!(taken(&[parsed(":5\r\n"), parsed(":9\r\n")]), Vote::Granted(9));
        assert_eq!(taken(&[parsed(":5\r\n"), parsed("-ERR token is too far ahead\r\n")]), Vote::Granted(5));
    }

    #[test]
    fn b104_a_reply_that_the_contract_does_not_name_is_an_error() {
        let one = terms(&["k"], Mode::Exclusive, false, None);
        let two = terms(&["x", "y"], Mode::Exclusive, false, None);
        let (take, renew) = (Ask::Take { propose: None }, Ask::renew(one.ttl));
        let is_error = |terms, ask, wire| matches!(vote(terms, ask, &[parsed(wire)]), Vote::Rejected(_));

        for wire in
            ["+QUEUED\r\n", "+OK\r\n", "+PONG\r\n", ":-1\r\n", "$1\r\n7\r\n", "*0\r\n", "*1\r\n:7\r\n"]
        {
            for ask in [take, renew, Ask::Release, Ask::Downgrade] {
                assert!(is_error(&one, ask, wire) && is_error(&two, ask, wire), "{ask:?} {wire:?}");
            }
        }
        assert!(is_error(&one, take, ":0\r\n") && is_error(&one, renew, ":0\r\n"));
        assert!(is_error(&two, renew, ":7\r\n") && is_error(&two, renew, "*2\r\n+OK\r\n:7\r\n"));

        assert_eq!(vote(&one, Ask::Release, &[parsed(":0\r\n")]), Vote::Granted(0));
        assert_eq!(vote(&two, renew, &[parsed("*2\r\n:5\r\n:7\r\n")]), Vote::Granted(5));
        assert_eq!(vote(&two, renew, &[parsed("*2\r\n_\r\n:7\r\n")]), Vote::Refused);
    }

    #[test]
    fn b11_b83_what_is_wrong_is_told_from_what_may_pass() {
        for error in ["ERR ttl must be between 1 and 5 milliseconds", "WRONGTYPE Operation", "NOPERM no"] {
            assert_eq!(taken(&[parsed(&format!("-{error}\r\n"))]), Vote::Rejected(error.into()));
        }
        for error in
            ["UNBLOCKED the role changed", "READONLY You can't", "LOADING Redis is", "QUARANTINE 5000"]
        {
            assert_eq!(taken(&[parsed(&format!("-{error}\r\n"))]), Vote::Unreachable(error.into()));
        }
        assert_eq!(taken(&[parsed("-HELD 42 by this owner\r\n")]), Vote::Held(42));
    }
}
