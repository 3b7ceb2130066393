//! LOCK.MRENEW: let the leases of several keys start anew.

use super::call::{Access, Args, Call, Command, Error, Keys, Reply, Spec};
use super::confirmed;
use crate::server::settings;

pub(super) struct MRenew;

impl Command for MRenew {
    const SPEC: Spec = Spec {
        name: c"LOCK.MRENEW",
        usage: "numkeys key [key ...] owner ttl [SESSION]",
        summary:
            c"Lets the leases of several keys run exactly ttl from now; a fencing token or Null for each.",
        since: c"0.1.0",
        complexity: c"O(K) for K keys",
        flags: c"write fast",
        categories: "write fast",
        keys: Keys::Counted(Access::Write),
    };

    fn run(call: &Call<'_>, args: &mut Args<'_>) -> Result<Reply, Error> {
        let (names, owner, ttl) = (args.keys()?, args.owner()?, args.ttl()?);
        let client = call.session(args.options()?.session)?;

        if settings::REPLICAS.is_on() {
            let reply_with = |fences: &[_]| Reply::Array(fences.iter().copied().map(Reply::fence).collect());
            return confirmed::renew(call, &names, owner, ttl, client, reply_with);
        }

        call.with_keys(&names, |locks, key| Ok(Reply::fence(locks.renew(key, owner, ttl, client)?)))
    }
}
