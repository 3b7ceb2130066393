//! Requests of holders on a primary with the setting `replicas`. A reply that says "you hold the lock" waits for a
//! majority of the servers.

use super::call::{Call, Error, Reply};
use crate::ffi::Str;
use crate::server::{clock, role, settings};
use crate::state;
use crate::step::Step;
use redislock_core::{Client, Fault, Fence, Provisional, Ttl};

/// For a caller that can't be blocked.
pub(super) fn cannot_wait() -> Error {
    Error::new(
        "ERR with the setting replicas, a grant or renewal must wait for the replicas: \
         send it outside of MULTI and scripts",
    )
}

/// Renews the leases of an owner at these keys. `reply_with` makes the reply of a token or Null for each.
pub(super) fn renew<'a>(
    call: &Call<'a>,
    names: &[Str<'a>],
    owner: &[u8],
    ttl: Ttl,
    client: Option<Client>,
    reply_with: impl FnOnce(&[Option<Fence>]) -> Reply,
) -> Result<Reply, Error> {
    let mut step = Step::of_command(call.ctx, names)?;
    if call.ctx.denies_blocking() {
        return Err(cannot_wait());
    }
    step.admit()?;

    let keys = call.keys(names);
    let mut provisional = Provisional::default();

    let fences = step.request(|locks| {
        // A key of another type must not be found when others have changed already.
        keys.iter().try_for_each(|key| locks.refresh(*key))?;

        let renew = |key: &_| locks.renew_provisionally(*key, owner, ttl, client, &mut provisional);
        keys.iter().map(renew).collect::<Result<Vec<_>, Fault>>()
    });

    let reply = match fences {
        Ok(fences) if fences.iter().any(Option::is_some) => step.hold_reply(reply_with(&fences), provisional),
        Ok(fences) => Ok(reply_with(&fences)),
        Err(fault) => Err(fault.into()),
    };
    step.end();

    reply
}

/// LOCK.FENCE.
pub(super) fn raise<'a>(call: &Call<'a>, name: Str<'a>, owner: &[u8], token: Fence) -> Result<Reply, Error> {
    let names = [name];
    let mut step = Step::of_command(call.ctx, &names)?;
    step.admit()?;

    if call.ctx.denies_blocking() {
        let lease = step.request(|locks| locks.lease(call.key(name), owner));
        step.end();

        return check(lease?.map(|lease| lease.fence), owner, token);
    }

    let reply = match step.request(|locks| locks.raise(call.key(name), owner, token)) {
        Ok(None) => Ok(Reply::Null),
        Ok(fence) => step.hold_reply(Reply::fence(fence), Provisional::default()),
        Err(fault) => Err(fault.into()),
    };
    step.end();

    reply
}

/// LOCK.FENCE in MULTI or a script. It need not wait if it changes nothing, and the lease is confirmed already.
fn check(fence: Option<Fence>, owner: &[u8], token: Fence) -> Result<Reply, Error> {
    let Some(fence) = fence else { return Ok(Reply::Null) };

    if token > fence {
        return Err(cannot_wait());
    }
    check_confirmed(owner)?;

    Ok(Reply::fence(Some(fence)))
}

/// For a request that relies on this owner's lease, and does not wait. Refuses it if the lease on record may be one that
/// the replicas lack, or one that has ended in a lost part of the stream.
pub(super) fn check_confirmed(owner: &[u8]) -> Result<(), Error> {
    if !settings::REPLICAS.is_on() || !role::is_primary() {
        return Ok(());
    }

    state::borrow().ok_or(Error::BUSY)?.check_confirmed(owner, clock::now().0.at)
}
