//! What the module does when the server asks for the reply of a blocked client, and when that client is gone.
//!
//! A grant counts as shown as soon as its reply is written to the client's buffer. The server may still discard that
//! buffer, or send it and close the connection at once. A module can't tell these apart, so the lease then runs to its
//! end.

use crate::ffi::callbacks::BlockedId;
use crate::ffi::{Ctx, ReadCtx};
use crate::state::message::Message;
use crate::state::shared::{clock, timers};
use crate::step::closed_connections;
use crate::step::dispatch::submit;
use crate::waiting::clients::PendingReply;
use crate::{mailboxes, reply, state};

/// Writes the answer that was decided for a client. Returns whether there was one.
pub(super) fn answer(ctx: &ReadCtx, client: BlockedId) -> bool {
    let Some(mut state) = state::borrow() else { return false };
    let Some(answer) = state.clients.take_answer(client) else { return false };

    match answer {
        PendingReply::Completion(completion) => {
            state.arbiter.show_outcome(&completion.outcome);
            reply::completion(ctx, &completion);
        }
        PendingReply::Ready { reply, .. } => reply::send(ctx, reply),
        PendingReply::Read(read) => {
            let now = clock().now();
            reply::send(ctx, mailboxes::answer(ctx, &mut state.arbiter, read, now));

            // The read may have found a grant that must be undone.
            if state.arbiter.has_work(now) {
                timers().drain_before_sleep();
            }
        }
    }

    true
}

/// The server is done with a client. If its answer is still there, the connection closed before it was written.
pub(super) fn answered(client: BlockedId) {
    let unwritten = state::borrow().and_then(|mut state| state.clients.take_answer(client));

    if let Some(PendingReply::Completion(completion)) = unwritten {
        submit(Message::Undelivered(completion));
    }
}

/// CLIENT UNBLOCK ends a wait. An answer that was decided before still counts.
pub(super) fn unblocked(ctx: &ReadCtx, client: BlockedId) {
    if !answer(ctx, client) {
        ctx.reply_null();
        submit(Message::Answered(client));
    }
}

/// The connection of a blocked client has closed.
pub(super) fn disconnected(ctx: &Ctx, client: BlockedId) {
    if let Some(connection) = ctx.apparent_caller() {
        closed_connections::suspect(connection.id());
    }

    submit(Message::Gone(client));
}
