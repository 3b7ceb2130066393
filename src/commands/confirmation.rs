//! Runs the requests whose reply says "you hold the lock". Such a reply needs confirmation, and the commands leave it
//! to this file to decide what that means.
//!
//! Without the setting `replicas`, the reply is sent at once. With it, the request is refused unless the primary has a
//! majority, and the reply waits until that majority has the request's writes. Each of these requests must write, even if
//! it changes nothing. `arbiter/provisional.rs` in the core says why.
//!
//! A request that is queued here gets its grant later, by a hand-off. `failover/unconfirmed.rs` applies the same rule to it.

use crate::failover::unconfirmed::fault_of;
use crate::ffi::{Ctx, Str, WriteCtx};
use crate::reply::{self, Error, Reply};
use crate::state::shared::clock;
use crate::state::{self, State};
use crate::step::{Step, Transaction};
use crate::waiting::clients::PendingReply;
use redislock_core::quorum::Protection;
use redislock_core::{AcquireRequest, AcquireResult, Acquired, Fault, Key, Moment, Provisional};

/// What a client asks the server to confirm.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// The client gets the lock.
    Grant,
    /// The client's lease still runs. A server in quarantine can't know that.
    Lease,
    /// The lease has a new deadline, and no more: the client knows that its lease still runs.
    Reclaim,
}

/// When a reply that says "you hold the lock" may be sent.
#[derive(Clone, Copy)]
pub(crate) enum ReplyTime {
    /// The setting `replicas` is off.
    AtOnce,
    /// When a majority of the servers has the request's writes.
    AfterConfirmation,
}

/// Where a withheld reply goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Recipient {
    /// To the caller's connection, which is blocked until then.
    Connection,
    /// To the mailbox that VIA names.
    Mailbox,
}

/// The error for a caller that can't be blocked.
pub(crate) fn cannot_wait() -> Error {
    Error::new(
        "ERR with the setting replicas, a grant or renewal must wait for the replicas: \
         send it outside of MULTI and scripts",
    )
}

/// Whether a reply would have to wait for the replicas, and this caller can't be blocked.
pub(crate) fn is_impossible(ctx: &Ctx) -> bool {
    state::borrow().is_some_and(|state| state.quorum.protection() == Protection::Majority)
        && ctx.denies_blocking()
}

/// Runs the request of a holder. If its reply has a token, the reply needs confirmation.
///
/// `request` gets a [`Provisional`] if the reply may still become an error.
pub(crate) fn confirm<'a>(
    ctx: &'a WriteCtx,
    names: &'a [Str<'a>],
    keys: &[Key<'_>],
    kind: RequestKind,
    request: impl FnOnce(&mut Transaction<'_, 'a>, Option<&mut Provisional>) -> Result<Reply, Fault>,
) -> Result<Reply, Error> {
    let mut step = Step::of_command(ctx, names)?;
    let mut provisional = match admit(&mut step, kind, Recipient::Connection)? {
        ReplyTime::AtOnce => None,
        ReplyTime::AfterConfirmation => Some(Provisional::default()),
    };

    let result = step.request(|transaction| request(transaction, provisional.as_mut()));
    let has_token = result.as_ref().is_ok_and(has_token);

    if has_token && kind == RequestKind::Reclaim {
        step.state().failover.stats.reclaims += 1;
    }

    let reply = match (result, provisional) {
        (Ok(reply), Some(provisional)) if has_token => withhold_reply(&mut step, reply, keys, provisional),
        (result, _) => result.map_err(Error::from),
    };
    step.end();

    reply
}

/// Checks that a request for a lock may run. Pass the result to [`acquire`].
///
/// # Errors
/// As for [`admit`]. The step has done nothing then.
#[inline(always)]
pub(crate) fn admit_acquire(step: &mut Step<'_>, request: &AcquireRequest<'_>) -> Result<ReplyTime, Error> {
    let recipient = if request.address.is_some() { Recipient::Mailbox } else { Recipient::Connection };

    admit(step, RequestKind::Grant, recipient)
}

/// Runs an admitted request for a lock. A grant that must wait for the replicas counts as queued: it is answered like a
/// hand-off.
#[inline(always)]
pub(crate) fn acquire(
    step: &mut Step<'_>,
    request: &AcquireRequest<'_>,
    reply_time: ReplyTime,
) -> Result<AcquireResult, Fault> {
    match reply_time {
        ReplyTime::AtOnce => step.request(|transaction| transaction.acquire(request)),
        ReplyTime::AfterConfirmation => acquire_and_withhold(step, request),
    }
}

/// Runs a request for a lock, and holds its grant back until the replicas have confirmed it.
#[inline(never)]
fn acquire_and_withhold(step: &mut Step<'_>, request: &AcquireRequest<'_>) -> Result<AcquireResult, Fault> {
    let acquired = step.request(|transaction| transaction.acquire_provisionally(request));

    acquired.map(|acquired| match acquired {
        Acquired::Plain(result) => result,
        Acquired::Provisional(completion, provisional) => {
            let waiter = completion.waiter;
            step.state().withhold(PendingReply::Completion(completion), request.keys, provisional);
            AcquireResult::Queued(waiter)
        }
    })
}

/// Checks that the leases on record can be trusted now, for a request that does not wait.
///
/// # Errors
/// Without a majority, in a quarantine, and when a refusing primary has given up.
pub(crate) fn check_admitted() -> Result<(), Error> {
    let state = state::borrow().ok_or(Error::BUSY)?;
    let now = clock().now();

    if state.failover.contact.has_given_up(now) {
        return Err(Error::new(reply::maybe_replaced("can't confirm that you still hold the lock")));
    }
    check_request(&state, RequestKind::Lease, now)
}

/// Checks that this owner's lease is confirmed already, for a request that relies on it and does not wait.
///
/// Look the lease up first: that can hand the lock off to this very owner.
pub(crate) fn check_confirmed(key: Key<'_>, owner: &[u8]) -> Result<(), Error> {
    check_admitted()?;

    if state::borrow().is_some_and(|state| state.has_unconfirmed_grant(key, owner)) {
        return Err(Error::new(
            "NOREPLICAS the replicas have not confirmed this owner's last grant yet. Retry",
        ));
    }
    Ok(())
}

/// Checks that a request may run, and returns when its reply may be sent.
///
/// # Errors
/// Only with the setting `replicas`: if the connection would have to block and can't, or if [`check_request`] fails.
fn admit(step: &mut Step<'_>, kind: RequestKind, recipient: Recipient) -> Result<ReplyTime, Error> {
    if step.state().quorum.protection() != Protection::Majority {
        return Ok(ReplyTime::AtOnce);
    }
    if recipient == Recipient::Connection && step.ctx.denies_blocking() {
        return Err(cannot_wait());
    }

    let now = step.now.at;
    check_request(step.state(), kind, now)?;

    Ok(ReplyTime::AfterConfirmation)
}

/// Checks that this primary has a majority, and is not in quarantine. A reclaim needs only the majority.
#[inline(never)]
fn check_request(state: &State, kind: RequestKind, now: Moment) -> Result<(), Error> {
    if state.quorum.protection() != Protection::Majority {
        return Ok(());
    }

    let admitted = match kind {
        RequestKind::Grant => state.quorum.admit(now),
        RequestKind::Lease => state.quorum.admit_renewal(now),
        RequestKind::Reclaim => state.quorum.admit_reclaim(),
    };
    let explain = if kind == RequestKind::Grant { Error::from } else { Error::for_holder };

    admitted.map_err(fault_of).map_err(explain)
}

/// Whether a reply says "you hold the lock" for at least one key. It has Null for each key that the owner does not hold.
fn has_token(reply: &Reply) -> bool {
    match reply {
        Reply::Array(replies) => replies.iter().any(has_token),
        reply => !matches!(reply, Reply::Null),
    }
}

/// Blocks the caller, and sends this reply when the replicas have confirmed it.
fn withhold_reply(
    step: &mut Step<'_>,
    reply: Reply,
    keys: &[Key<'_>],
    provisional: Provisional,
) -> Result<Reply, Error> {
    let id = step.arbiter().new_waiter_id();
    step.block(id)?;

    step.state().withhold(PendingReply::Ready { id, reply: Ok(reply) }, keys, provisional);
    Ok(Reply::Sent)
}
