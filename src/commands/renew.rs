//! LOCK.RENEW: let a lease start anew.

use super::call::{Access, Args, Call, Command, Error, Keys, Reply, Spec};
use super::confirmed;
use crate::server::settings;

pub(super) struct Renew;

impl Command for Renew {
    const SPEC: Spec = Spec {
        name: c"LOCK.RENEW",
        usage: "key owner ttl [SESSION]",
        summary: c"Lets a lease run exactly ttl from now and returns its fencing token, or Null when it is not held.",
        since: c"0.1.0",
        complexity: c"O(1); O(log N) with N shared holders",
        flags: c"write fast",
        categories: "write fast",
        keys: Keys::First(Access::Write),
    };

    fn run(call: &Call<'_>, args: &mut Args<'_>) -> Result<Reply, Error> {
        let (name, owner, ttl) = (args.key()?, args.owner()?, args.ttl()?);
        let client = call.session(args.options()?.session)?;

        if settings::REPLICAS.is_on() {
            return confirmed::renew(call, &[name], owner, ttl, client, |fences| Reply::fence(fences[0]));
        }

        let answer = call.with_key(name, |locks, key| locks.renew(key, owner, ttl, client))?;
        Ok(Reply::fence(answer))
    }
}
