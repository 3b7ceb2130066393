//! What the commands that take locks have in common.

use super::arguments::{Options, Via};
use super::call::{Args, Call, Error, Reply};
use super::confirmed;
use crate::ffi::Str;
use crate::server::settings;
use crate::step::Step;
use crate::waiting::mailboxes;
use redislock_core::{Acquired, Address, Answer, Ask, Caller, Form, Millis, RequestId, Wait};

/// Reads the arguments behind the keys, and asks the core. A request that waits without a mailbox blocks the caller.
pub(super) fn take<'a>(
    call: &Call<'a>,
    names: &[Str<'a>],
    args: &mut Args<'_>,
    form: impl FnOnce(&Options<'_>) -> Form,
) -> Result<Reply, Error> {
    let owner = args.owner()?;
    let ttl = args.ttl()?;
    let options = args.options()?;

    let client = call.session(options.session)?;
    let ask = Ask { ttl, mode: options.mode(), client, form: form(&options) };
    let address = options.via.map(|via| address_of(call, via, ask.form)).transpose()?;
    let caller = Caller { address, holding: &options.holding };

    let mut step = Step::of_command(call.ctx, names)?;
    let now = step.now.at;

    // Where nothing may block, a request without a mailbox only tries.
    let timeout = options.wait.filter(|_| address.is_some() || !call.ctx.denies_blocking());
    let wait = timeout.map(|timeout| Wait {
        until: (timeout > 0).then(|| Millis(now.0 + timeout)),
        user: address.map_or_else(|| call.ctx.user(), |address| address.user),
    });

    let keys = call.keys(names);
    let answer = if settings::REPLICAS.is_on() {
        if address.is_none() && call.ctx.denies_blocking() {
            return Err(confirmed::cannot_wait());
        }
        step.admit()?;

        let acquired = step.request(|locks| locks.acquire_provisionally(caller, &keys, owner, &ask, wait));
        acquired.map(|acquired| match acquired {
            Acquired::Plain(answer) => answer,
            Acquired::Provisional(decision, provisional) => {
                let waiter = decision.waiter;
                step.hold_decision(decision, provisional);
                Answer::Queued(waiter)
            }
        })
    } else {
        step.request(|locks| locks.acquire_for(caller, &keys, owner, &ask, wait))
    };

    let reply = match answer {
        Ok(Answer::Granted(grant)) => Ok(Reply::Grant(grant, ask.form)),
        Ok(Answer::Refused) => Ok(Reply::Null),
        Ok(Answer::Repeated) => Ok(Reply::Pending),
        Ok(Answer::Queued(_)) if address.is_some() => Ok(Reply::Pending),
        Ok(Answer::Queued(waiter)) if step.block(waiter) => Ok(Reply::Sent),
        Ok(Answer::Queued(_)) => Err(Error::new("ERR the server can't block this client")),
        Err(fault) => Err(fault.into()),
    };
    step.end();

    reply
}

fn address_of(call: &Call<'_>, via: Via<'_>, form: Form) -> Result<Address, Error> {
    // A request with a mailbox may be sent twice, and without HOLD it would then count twice.
    if form == (Form::Reenter { hold: None }) {
        return Err(Error::new("ERR LOCK.REENTER with VIA needs HOLD"));
    }
    // The server does not tell a module the user of a script.
    if call.ctx.flags().is_script() {
        return Err(Error::new("ERR VIA can't be used in scripts"));
    }

    Ok(Address {
        mailbox: mailboxes::id_of(via.mailbox),
        request: RequestId(via.request),
        user: call.ctx.user(),
    })
}
