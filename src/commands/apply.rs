//! LOCK.APPLY: a record from this server's primary, from the AOF, or with a slot that arrives. For nobody else.

use super::call::{Access, Args, Call, Command, Error, Keys, Reply, Spec};
use crate::ffi::key::Content;
use crate::ffi::string::decimal;
use crate::ffi::{Ctx, OpenKey, Str};
use crate::keyspace::{keys, restore};
use crate::server::{clock, quarantine};
use crate::{drain, state};
use redislock_core::record::{DecodeError, Record, decode_record};
use redislock_core::{Applied, Change, Key, Offset};

pub(super) struct Apply;

impl Command for Apply {
    const SPEC: Spec = Spec {
        name: c"LOCK.APPLY",
        usage: "key record",
        summary: c"Internal: carries what became of a holder to replicas and into the AOF.",
        since: c"0.1.0",
        complexity: c"O(1); O(log N) with N shared holders",
        flags: c"write fast",
        categories: "write fast",
        keys: Keys::First(Access::Write),
    };

    fn run(call: &Call<'_>, args: &mut Args<'_>) -> Result<Reply, Error> {
        let (name, bytes) = (args.key()?, args.next().ok_or(Error::Arity)?);
        if bytes.as_bytes().is_empty() {
            // The module itself asks whether the server would let a write pass. It did.
            return Ok(Reply::Null);
        }
        if !call.ctx.flags().is_replay() {
            return Err(Error::new("ERR LOCK.APPLY is internal: it is for replication and the AOF"));
        }
        // No record begins with a digit.
        if let Some(end) = decimal(bytes.as_bytes()) {
            quarantine::recorded(end);
            return Ok(Reply::Int(1));
        }
        let offset = clock::now().1;
        let record = decode_record(bytes.as_bytes(), offset).map_err(|error| refuse(call.ctx, &error))?;
        apply(call.ctx, name, &record, offset)
    }
}

/// A record can't be read. The server ignores errors of commands that come from its AOF or from another server, and would
/// grant that lock to somebody else. So a node that imports a slot ends the import, and any other server stops.
fn refuse(ctx: Ctx<'_>, error: &DecodeError) -> Error {
    let warn = |source: &str, end: &str| {
        let text =
            format!("{source} has locks that this build can't read: {error}. Load a newer module. {end}");
        ctx.log(c"warning", &format!("redislock: {text}"));
    };
    let flags = ctx.flags();
    if flags.is_loading() || !flags.is_primary() {
        warn(if flags.is_loading() { "the AOF" } else { "the primary" }, "The server stops.");
        std::process::exit(1);
    }
    warn("a slot that arrives", "The slot stays where it is.");
    // The end of the migration may be among the next commands of this connection.
    ctx.disconnect(ctx.caller());
    drain::cancel_import();
    Error::new(format!("ERR a lock can't be read: {error}"))
}

/// Makes the key what the record says, and its native TTL what the lock says.
pub(super) fn apply(
    ctx: Ctx<'_>,
    name: Str<'_>,
    record: &Record<'_>,
    offset: Offset,
) -> Result<Reply, Error> {
    let mut key = OpenKey::for_writing(ctx, name);
    // Whatever the dump before this AOF had for the key, the record is newer.
    restore::take(Key { db: ctx.db(), name: name.as_bytes() });
    // There is a lock at the primary, so there must be one here.
    if matches!(key.content(), Content::Other) && record.change != Change::Gone {
        key.remove();
    }
    let lock = if let Content::Lock(lock) = key.content() { Some(lock) } else { None };
    // The state is given back at once: the server tells of a lock that is removed, and that would be kept for later.
    let applied = state::borrow().ok_or(Error::BUSY)?.engine.apply(lock, record);
    match applied {
        Applied::Created(lock) => key.put(lock),
        Applied::Changed => {}
        Applied::Freed => keys::delete(&mut key),
    }
    if let Content::Lock(lock) = key.content() {
        let end = offset.to_wall(lock.last_millisecond());
        key.expire_at(end);
    }
    drop(key);
    ctx.signal_modified(name);
    if ctx.flags().is_replicated() {
        // For this replica's own AOF. No server writes a module's command there by itself.
        ctx.replicate_command();
    }
    Ok(Reply::Int(1))
}
