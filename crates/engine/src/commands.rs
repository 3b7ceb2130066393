//! Encodes a question as the module's commands.
//!
//! Most questions need one command. Further ones follow in the same pipeline, to save round trips. [`replies`](crate::replies)
//! reads their replies in the same order.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, cmd};

use crate::question::Ask;
use crate::terms::{Mode, Terms};
use crate::time::millis;

/// The TTL of a trial acquisition. If its release is lost, it blocks the lock for only this long.
const PROBE_TTL: Duration = Duration::from_millis(100);

/// A reference to a mailbox, in which the server leaves the outcomes of requests that wait.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Via {
    pub mailbox: Arc<[u8]>,
    /// The id of a request, or the cursor of a read.
    pub number: u64,
}

/// Options of a command that come from its lock, and not from its terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    /// How many of a semaphore's permits to take. It is sent only if it is above 1.
    pub(crate) permits: u32,
    /// Whether a renewal has `GT`, so that it can't shorten the lease if it arrives late.
    pub(crate) only_extends: bool,
}

/// Whether a writer takes over a lease. A renewal succeeds in any mode, so the mode has to be looked up.
pub(crate) fn checks_mode(terms: &Terms, ask: Ask) -> bool {
    terms.takes_over && terms.mode == Mode::Exclusive && matches!(ask, Ask::Confirm { .. })
}

/// Returns the pipeline for a question. The reply to its first command is the vote.
pub(crate) fn commands(terms: &Terms, ask: Ask, options: Options, via: Option<&Via>) -> Vec<Cmd> {
    // An argument that is `None` is left out.
    let mailbox = via.map(|via| ("VIA", &*via.mailbox, via.number));
    let session = terms.binds(ask).then_some("SESSION");

    let first = match ask {
        Ask::Take { .. } => acquire(terms, terms.ttl, options).arg(session).arg(mailbox).take(),
        Ask::Queue { ttl, blocking_ttl, timeout } => {
            // Without a mailbox, the request blocks its connection. Its grant only has to last until a round renews it.
            let ttl = if via.is_some() { ttl } else { blocking_ttl };
            acquire(terms, ttl, options).arg(("WAIT", timeout)).arg(mailbox).take()
        }
        Ask::Confirm { .. } => renew(terms, terms.ttl).arg(session).take(),
        Ask::Renew { ttl, reclaim, .. } => {
            let reclaim = reclaim.map(|token| ("RECLAIM", token));
            let gt = options.only_extends.then_some("GT");
            renew(terms, ttl).arg(session).arg(reclaim).arg(gt).take()
        }
        Ask::Raise { to } => raise_token(terms, to),
        Ask::Downgrade => command("LOCK.DOWNGRADE", terms),
        Ask::Release => return release(terms),
        Ask::Ping | Ask::Other => cmd("PING"),
    };

    let mut commands = vec![first];
    if let Some(token) = ask.proposed_token() {
        commands.push(raise_token(terms, token));
    }
    if checks_mode(terms, ask) {
        commands.extend(info(terms));
    }
    if let Some(replicas) = terms.replicas_for(ask) {
        // WAIT covers only the writes of its own connection, so it must be in the same pipeline as the grant.
        commands.push(cmd("WAIT").arg(replicas.count).arg(millis(replicas.within)).take());
    }
    commands
}

pub(crate) fn info(terms: &Terms) -> Vec<Cmd> {
    terms.keys.iter().map(|key| cmd("LOCK.INFO").arg(key).take()).collect()
}

/// Takes the lock if it is free, and releases it at once.
pub(crate) fn trial_acquire(terms: &Terms) -> Vec<Cmd> {
    let mut commands = vec![acquire(terms, PROBE_TTL, Options::default())];
    commands.extend(release(terms));
    commands
}

/// `LOCK.RELEASE` also ends the owner's wait, but `LOCK.MRELEASE` does not. So several keys need both commands.
pub(crate) fn release_and_leave_queue(terms: &Terms) -> Vec<Cmd> {
    let mut commands = release(terms);
    if terms.keys.len() > 1 {
        commands.insert(0, cmd("LOCK.RELEASE").arg(&terms.keys[0]).arg(&*terms.owner).arg("ALL").take());
    }
    commands
}

fn acquire(terms: &Terms, ttl: Duration, options: Options) -> Cmd {
    let name = match terms.keys.len() {
        1 if terms.is_reentrant() => "LOCK.REENTER",
        1 => "LOCK.ACQUIRE",
        _ => "LOCK.MACQUIRE",
    };
    let mut command = command(name, terms);
    command.arg(millis(ttl));

    if terms.mode != Mode::Exclusive {
        command.arg("SHARED");
    }
    if let Mode::Limited(limit) = terms.mode {
        command.arg(("LIMIT", limit));
        if options.permits > 1 {
            command.arg(("PERMITS", options.permits));
        }
    }
    if let Some(hold_count) = terms.nth {
        command.arg(("HOLD", hold_count));
    }
    command
}

fn renew(terms: &Terms, ttl: Duration) -> Cmd {
    let name = if terms.keys.len() == 1 { "LOCK.RENEW" } else { "LOCK.MRENEW" };
    command(name, terms).arg(millis(ttl)).take()
}

fn raise_token(terms: &Terms, to: u64) -> Cmd {
    command("LOCK.FENCE", terms).arg(to).take()
}

/// Ends a nested hold and keeps the outer ones. For any other hold, it ends the owner's whole lease.
fn release(terms: &Terms) -> Vec<Cmd> {
    // Both HOLD and ALL make the release idempotent.
    let release = match terms.keys.len() {
        1 if terms.is_nested() => command("LOCK.RELEASE", terms).arg(("HOLD", terms.nth)).take(),
        1 => command("LOCK.RELEASE", terms).arg("ALL").take(),
        _ => command("LOCK.MRELEASE", terms),
    };

    let mut commands = vec![release];
    if terms.upgrades {
        // This undoes an upgrade that has failed, so the outer hold has to be shared again.
        commands.push(command("LOCK.DOWNGRADE", terms));
    }
    commands
}

/// Begins a command with its name, its keys and the owner.
fn command(name: &str, terms: &Terms) -> Cmd {
    // Reserving this much spares the usual command a reallocation.
    const USUAL_ARGUMENTS: usize = 8;
    const USUAL_BYTES: usize = 192;

    let mut command = Cmd::with_capacity(USUAL_ARGUMENTS, USUAL_BYTES);
    match &terms.keys[..] {
        [key] => command.arg(name).arg(key),
        keys => command.arg(name).arg(keys.len()).arg(keys),
    };
    command.arg(&*terms.owner).take()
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
        let commands: Vec<_> = commands(terms, ask, Options::default(), None).iter().map(show).collect();
        assert_eq!(commands.join("; "), expected);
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
}
