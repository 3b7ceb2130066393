//! Whether the holders of one key admit a request. The same rules apply to new requests and to waiters.

use crate::lock::{Holds, Lease, Lock, Mode};
use crate::request::{AcquireKind, AcquireParams, Fault};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Grant(GrantKind),
    /// The request must wait: others hold the lock, or wait for it.
    Wait,
    /// Waiting would not help: the request names a hold above 1, but the owner's lease has ended.
    Refuse,
}

/// How a request is granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GrantKind {
    /// The owner becomes a holder.
    New,
    /// The holder gets this many holds.
    Nest(Holds),
    /// The shared holder gets this many holds, the exclusive mode, and a new token.
    Upgrade(Holds),
}

/// Checks a request against the holders. The caller must have removed the expired leases. Waiters don't matter here.
#[inline(always)]
pub(super) fn admission(
    lock: Option<&Lock>,
    owner: &[u8],
    params: &AcquireParams,
) -> Result<Admission, Fault> {
    if let Some(lock) = lock
        && let Some(lease) = lock.get(owner)
    {
        return match params.kind {
            AcquireKind::Acquire => Err(Fault::AlreadyHeld(lease.fence)),
            AcquireKind::Reenter { hold } => nest(&lease, lock.len(), params, hold),
        };
    }

    if matches!(params.kind, AcquireKind::Reenter { hold: Some(hold) } if hold != Holds::ONE) {
        return Ok(Admission::Refuse);
    }

    match lock {
        Some(lock) if !lock.admits(params.mode) => Ok(Admission::Wait),
        _ => Ok(Admission::Grant(GrantKind::New)),
    }
}

/// Checks the request of a holder: for one more hold, for the same hold again, or for an upgrade.
#[inline(never)]
fn nest(
    lease: &Lease,
    holders: usize,
    params: &AcquireParams,
    hold: Option<Holds>,
) -> Result<Admission, Fault> {
    // An exclusive holder has the whole lock, which covers any number of permits.
    if let Mode::Shared(own) = lease.mode
        && params.names_permits
        && params.mode.permits() != own.permits()
    {
        return Err(Fault::Permits { has: own.permits() });
    }

    let upgrade = params.mode == Mode::Exclusive && lease.mode != Mode::Exclusive;
    let next = lease.holds.more();

    if let Some(hold) = hold
        && Some(hold) != next
    {
        return match hold == lease.holds {
            true if upgrade => Err(Fault::NotUpgraded),
            true => Ok(Admission::Grant(GrantKind::Nest(hold))),
            false => Err(Fault::Hold { has: lease.holds }),
        };
    }

    let next = next.ok_or(Fault::HoldsFull)?;
    Ok(match upgrade {
        true if holders == 1 => Admission::Grant(GrantKind::Upgrade(next)),
        true => Admission::Wait,
        false => Admission::Grant(GrantKind::Nest(next)),
    })
}
