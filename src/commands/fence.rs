//! LOCK.FENCE: raise a holder's token, for coordinators over several servers.

use super::call::{Access, Args, Call, Command, Error, Keys, Reply, Spec};
use super::confirmed;
use crate::server::settings;

pub(super) struct SetFence;

impl Command for SetFence {
    const SPEC: Spec = Spec {
        name: c"LOCK.FENCE",
        usage: "key owner token",
        summary:
            c"Raises a holder's fencing token to at least this one; returns it, or Null when it is not held.",
        since: c"0.1.0",
        complexity: c"O(1); O(log N) with N shared holders",
        flags: c"write fast",
        categories: "write fast",
        keys: Keys::First(Access::Write),
    };

    fn run(call: &Call<'_>, args: &mut Args<'_>) -> Result<Reply, Error> {
        let (name, owner, token) = (args.key()?, args.owner()?, args.fence("token")?);

        if settings::REPLICAS.is_on() {
            return confirmed::raise(call, name, owner, token);
        }

        let answer = call.with_key(name, |locks, key| locks.raise(key, owner, token))?;
        Ok(Reply::fence(answer))
    }
}
