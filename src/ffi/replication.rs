//! The server's replication: the offsets of its replicas, and what the module adds to the stream.

use super::api::{is_ok, is_redis_7_or_later, required};
use super::context::Ctx;
use super::detached;
use super::inner_call::{self, CallReply};
use super::names::REDISLOCK_APPLY;
use super::rights::{QueryCtx, WriteCtx};
use super::string::decimal;
use redis_module::raw;
use redislock_core::Db;
use std::ffi::{CStr, c_char, c_int};
use std::ptr::null_mut;

/// What ROLE says on a primary.
pub(crate) struct Offsets {
    /// The end of the replication stream.
    pub(crate) written: u64,
    /// The replicas that are online.
    pub(crate) replicas: Vec<Acknowledged>,
}

/// How far a replica has acknowledged.
pub(crate) struct Acknowledged {
    /// `ip:port`.
    pub(crate) address: Vec<u8>,
    pub(crate) offset: u64,
}

/// `None` on a replica, and if the server hides ROLE.
///
/// WAIT can't tell this: to a module it replies at once, and counts replicas that have nothing.
pub(crate) fn offsets(ctx: &QueryCtx) -> Option<Offsets> {
    let role = inner_call::role(ctx)?;
    let role = Element::of(&role);
    if role.get(0)?.bytes() != b"master" {
        return None;
    }

    let list = role.get(2)?;
    let mut replicas = Vec::new();

    for replica in (0..).map_while(|index| list.get(index)) {
        let (ip, port) = (replica.get(0)?.bytes(), replica.get(1)?.bytes());

        // Tools such as `redis-cli --replica` name no port, and are never promoted.
        if port != b"0" {
            let offset = decimal(replica.get(2)?.bytes()).unwrap_or(0);
            replicas.push(Acknowledged { address: [ip, port].join(&b':'), offset });
        }
    }

    Some(Offsets { written: role.get(1)?.integer().try_into().ok()?, replicas })
}

/// A part of a reply, which lives as long as the reply.
#[derive(Clone, Copy)]
struct Element<'a>(*mut raw::RedisModuleCallReply, std::marker::PhantomData<&'a CallReply>);

impl<'a> Element<'a> {
    fn of(answer: &'a CallReply) -> Self {
        Self(answer.raw(), std::marker::PhantomData)
    }

    fn get(self, index: usize) -> Option<Self> {
        let Self(reply, answer) = self;

        // SAFETY: a living reply. The server gives null for what is no array, and beyond its end.
        let element = unsafe { required!(RedisModule_CallReplyArrayElement)(reply, index) };
        (!element.is_null()).then_some(Self(element, answer))
    }

    fn bytes(self) -> &'a [u8] {
        let (Self(reply, _), mut len) = (self, 0);

        // SAFETY: a living reply, whose text lives as long. The server gives null for what is no text.
        unsafe {
            let text = required!(RedisModule_CallReplyStringPtr)(reply, &raw mut len);
            if text.is_null() { &[] } else { std::slice::from_raw_parts(text.cast(), len) }
        }
    }

    fn integer(self) -> i64 {
        let Self(reply, _) = self;

        // SAFETY: a living reply.
        unsafe { required!(RedisModule_CallReplyInteger)(reply) }
    }
}

/// Replicates a LOCK.APPLY with an empty key, and leaves it out of the AOF. Call this only from a timer or the server's
/// tick, and not while [`Ctx::must_not_replicate`].
pub(crate) fn send_record_without_key(ctx: &WriteCtx, text: &str) {
    let start = text.as_ptr().cast::<c_char>();

    // SAFETY: a living context; the arguments are what the format says, and are copied.
    in_first_database(ctx, |ctx| unsafe {
        let replicate = required!(RedisModule_Replicate);
        replicate(ctx.raw(), REDISLOCK_APPLY.as_ptr(), c"Acb".as_ptr(), c"".as_ptr(), start, text.len());
    });
}

/// Replicates `REPLCONF GETACK`, which makes each replica acknowledge at once. The same conditions apply.
pub(crate) fn send_getack(ctx: &WriteCtx) {
    // SAFETY: a living context; the arguments are what the format says, and are copied.
    in_first_database(ctx, |ctx| unsafe {
        let replicate = required!(RedisModule_Replicate);
        replicate(ctx.raw(), c"REPLCONF".as_ptr(), c"Acc".as_ptr(), c"GETACK".as_ptr(), c"*".as_ptr());
    });
}

/// Replicates an empty LOCK.APPLY and `REPLCONF GETACK` as one transaction. The same conditions apply.
pub(crate) fn send_getack_in_transaction(ctx: &WriteCtx) {
    // From Redis 7.0 on, the server makes one transaction of all that a callback replicates.
    let bracket = |command: &CStr| {
        if !is_redis_7_or_later() {
            // SAFETY: a living context; the format takes no arguments.
            in_first_database(ctx, |ctx| unsafe {
                required!(RedisModule_Replicate)(ctx.raw(), command.as_ptr(), c"A".as_ptr());
            });
        }
    };

    bracket(c"MULTI");
    send_record_without_key(ctx, "");
    send_getack(ctx);
    bracket(c"EXEC");
}

/// The stream selects the context's database first, and a cluster has only this one. With the detached context, Redis 6.2
/// does not wrap the command in MULTI.
fn in_first_database(caller: &WriteCtx, replicate: impl FnOnce(&WriteCtx)) {
    detached::like(caller, |ctx| {
        ctx.select(Db(0));
        replicate(ctx);
    });
}

const NODE_ID_LENGTH: usize = raw::REDISMODULE_NODE_ID_LEN as usize;

/// The id of a node of the cluster.
#[derive(Clone, Copy)]
pub(crate) struct NodeId([c_char; NODE_ID_LENGTH]);

/// The node whose replica this node of a cluster is. At a start it knows this before its role changes.
pub(crate) fn primary_in_cluster(ctx: &Ctx) -> Option<NodeId> {
    // SAFETY: takes nothing. Outside of a cluster the id is null.
    let own = unsafe { required!(RedisModule_GetMyClusterID)() };
    if own.is_null() {
        return None;
    }

    // SAFETY: the server's own id is a whole one.
    let own = NodeId(unsafe { own.cast::<[c_char; NODE_ID_LENGTH]>().read() });
    let (flags, primary) = node(ctx, own)?;
    (flags & raw::REDISMODULE_NODE_SLAVE as c_int != 0).then_some(primary)
}

/// Whether the cluster knows this node, and does not suspect that it has failed.
pub(crate) fn is_healthy(ctx: &Ctx, id: NodeId) -> bool {
    let failing = (raw::REDISMODULE_NODE_FAIL | raw::REDISMODULE_NODE_PFAIL) as c_int;
    node(ctx, id).is_some_and(|(flags, _)| flags & failing == 0)
}

/// The flags of a node, and its primary.
fn node(ctx: &Ctx, NodeId(id): NodeId) -> Option<(c_int, NodeId)> {
    let mut flags = 0;
    let mut primary = [0; NODE_ID_LENGTH];

    // Older servers read the id as a C string.
    let mut name = [0; NODE_ID_LENGTH + 1];
    name[..NODE_ID_LENGTH].copy_from_slice(&id);

    // SAFETY: a living context. The server reads a whole id, and writes as much to `primary`.
    let status = unsafe {
        let get = required!(RedisModule_GetClusterNodeInfo);
        get(ctx.raw(), name.as_ptr(), null_mut(), primary.as_mut_ptr(), null_mut(), &raw mut flags)
    };

    is_ok(status).then_some((flags, NodeId(primary)))
}
