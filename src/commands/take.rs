//! What the commands that take locks have in common.

use super::arguments::Options;
use super::call::{Args, Call, Error, Reply};
use crate::ffi::Str;
use crate::step::Step;
use redislock_core::{Answer, Ask, Form, Millis, Wait};

/// Reads the arguments behind the keys, asks the core, and blocks the caller where the request waits.
pub(super) fn take<'a>(
    call: &Call<'a>,
    names: &[Str<'a>],
    args: &mut Args<'_>,
    form: impl FnOnce(&Options) -> Form,
) -> Result<Reply, Error> {
    let (owner, ttl, options) = (args.owner()?, args.ttl()?, args.options()?);
    let client = call.session(options.session)?;
    let ask = Ask { ttl, mode: options.mode(), client, form: form(&options) };
    let mut step = Step::of_command(call.ctx, names)?;
    let now = step.now.at;
    // Where nothing may block, to wait means to try.
    let wait = options.wait.filter(|_| !call.ctx.flags().denies_blocking());
    let wait =
        wait.map(|wait| Wait { until: (wait > 0).then(|| Millis(now.0 + wait)), user: call.ctx.user() });
    let answer = step.request(|locks| locks.acquire(&call.keys(names), owner, &ask, wait));
    let is_blocked = match answer {
        Ok(Answer::Queued(id)) => step.block(id),
        _ => false,
    };
    step.end();
    match answer? {
        Answer::Granted(grant) => Ok(Reply::Grant(grant, ask.form)),
        Answer::Refused => Ok(Reply::Null),
        Answer::Queued(_) if is_blocked => Ok(Reply::Sent),
        Answer::Queued(_) => Err(Error::new("ERR the server can't block this client")),
    }
}
