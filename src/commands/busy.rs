//! LOCK.BUSY: shows the longest queues.

use super::call::{Args, Call, Command, Error, Keys, Reply, Spec};
use super::info::inspect;
use crate::server::cluster;
use crate::shared::clock;
use crate::state;
use redislock_core::{Key, KeyBuf};

pub(super) struct Busy;

/// How many keys are shown without COUNT.
const KEYS: usize = 10;

/// How many holders of a key are shown.
const HOLDERS: usize = 10;

impl Command for Busy {
    const SPEC: Spec = Spec {
        name: c"LOCK.BUSY",
        usage: "[COUNT n]",
        summary: c"Shows the keys with the most waiting requests, the longest queue first.",
        since: c"0.2.0",
        complexity: c"O(N) with N keys that have waiting requests",
        flags: c"readonly admin",
        categories: "read admin dangerous",
        keys: Keys::None,
    };

    fn run(call: &Call<'_>, args: &mut Args<'_>) -> Result<Reply, Error> {
        let most = args.options()?.most(KEYS);
        if cluster::may_be_confined_to_slot(call.ctx) {
            return Err(Error::new("ERR in a cluster, LOCK.BUSY can't be used in MULTI or a script"));
        }

        let now = clock().now();
        let mut state = state::borrow().ok_or(Error::BUSY)?;

        let home = call.ctx.db();
        let mut queues = Vec::new();
        let busiest: Vec<KeyBuf> = state.engine.queues().busiest(most).into_iter().map(Key::to_buf).collect();

        for key in busiest.iter().map(KeyBuf::as_key) {
            call.ctx.select(key.db);
            let holders = inspect(call.ctx, &mut state.engine, key, now, HOLDERS)
                .map_or(Vec::new(), |view| view.holders);

            let mut waiters = state.engine.queues().waiters(key).map(|(_, waiter)| waiter);
            queues.push(Reply::Map(vec![
                ("key", Reply::Bytes(key.name.into())),
                ("db", Reply::int(key.db.get())),
                ("waiters", Reply::int(state.engine.queues().waiting(key))),
                ("waited", Reply::int(waiters.next().map_or(0, |first| now.since(first.since)))),
                ("holders", Reply::Array(holders)),
            ]));
        }

        call.ctx.select(home);
        Ok(Reply::Array(queues))
    }
}
