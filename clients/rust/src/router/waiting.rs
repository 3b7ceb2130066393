//! Handles requests whose result comes through a [`mailbox`](super::mailbox), so that they don't block a connection.
//!
//! Such a request gets the reply `PENDING`, and leaves its connection. From then on the mailbox says what happens to it,
//! in the form of [`Update`]s.

use redis::Value;
use redislock_engine::{Moment, Vote};

use super::bursts::REPLICA_TIMEOUT;
use super::errors::{Failure, has_code};
use super::mailbox::{Update, Updates};
use super::mailbox_replies::Outcome;
use super::message::RequestId;
use super::request::Request;
use super::{Event, Router};

/// How the coordinator is told that a request waits because somebody else holds the lock.
const STILL_QUEUED: Vote = Vote::Refused;

impl Router {
    /// Handles the immediate reply to a request that has named the server's mailbox.
    pub(super) fn handle_reply_with_mailbox(&mut self, id: RequestId, server: usize, replies: Vec<Value>) {
        let request = &mut self.requests[id];
        let mailbox = &mut self.servers[server].mailbox;

        match &replies[0] {
            Value::SimpleString(reply) if reply == "PENDING" => {
                request.detach(&mut self.cx);
                mailbox.note_pending();

                if request.is_wait() {
                    // The coordinator ends the wait at its timeout, and the mailbox's reader notices a dead server.
                    request.timer.set(Moment::NEVER, &mut self.cx);
                    self.report_wait_status(id, STILL_QUEUED);
                } else {
                    // It waits only for the replicas to acknowledge its grant.
                    request.timer.set_in(request.timer.timeout + REPLICA_TIMEOUT, &mut self.cx);
                }
            }
            reply if has_code(reply, "NOMAILBOX") => {
                let updates = mailbox.note_miss(&mut self.cx);
                self.apply_mailbox_updates(server, updates);
            }
            // The server has decided at once. If it has granted, the holder can count its lease from the request.
            _ => {
                request.lease_start = Some(request.timer.created_at);
                self.finish(id, Ok(replies));
            }
        }
    }

    /// Handles the reply to a request that has named a nonexistent mailbox, to learn whether the server waits for its
    /// replicas ([`bursts`](super::bursts)). If that name has made it fail, it is sent again.
    pub(super) fn handle_reply_with_dummy_mailbox(
        &mut self,
        id: RequestId,
        server: usize,
        replies: Vec<Value>,
    ) {
        if !has_code(&replies[0], "NOMAILBOX") {
            return self.finish(id, Ok(replies));
        }

        self.servers[server].mailbox.note_server_waits_for_replicas();
        self.requests[id].mark_not_run(&mut self.cx);
        self.send_again(id);
    }

    /// Sends, finishes or reports on the requests that the mailbox of this server has news for.
    pub(super) fn apply_mailbox_updates(&mut self, server: usize, updates: Updates) {
        // In a cluster, a failing reader may mean a failover.
        if !self.servers[server].mailbox.is_healthy() {
            self.servers.refresh_slots_soon(server, &mut self.cx);
        }

        for (id, update) in updates {
            let Some(request) = self.requests.get_mut(id) else { continue };
            let is_unsent = request.connection().is_none() && !request.was_sent();

            match update {
                Update::Created => self.send_via_mailbox(id, server),
                Update::Finished(Outcome::Granted { token, lease, read_sent }) => {
                    request.lease_start = request.transmit().and_then(|it| it.lease_start(read_sent, lease));
                    self.finish(id, Ok(vec![Value::Int(token)]));
                }
                Update::Finished(Outcome::NotGranted(reply)) => self.finish(id, Ok(vec![reply])),
                Update::Finished(Outcome::Failed(why)) => self.finish(id, Err(why)),
                Update::Unreachable(why) => self.report_wait_status(id, why),
                Update::Reconnected => self.report_wait_status(id, STILL_QUEUED),
                Update::Ended if is_unsent && !request.is_wait() => self.send_again(id),
                // The coordinator decides how to go on, because a wait needs a new timeout, and a sent request may have run.
                Update::Ended => self.finish(id, Err(Failure::mailbox_ended())),
            }
        }
    }

    /// Returns whether a failure of this request may leave a waiter in the server's queue that nobody will remove. It may be
    /// a wait whose reply is lost, or a release that should have ended a wait.
    ///
    /// The coordinator removes it with a further release, but only if no other request uses that owner. Otherwise the only
    /// safe way is to replace the mailbox, which ends all its waits.
    pub(super) fn may_orphan_waiter(&self, request: &Request) -> bool {
        let Some(transmit) = request.transmit() else { return false };
        let begins_wait = self.servers[request.server].mailbox.contains(request.id);

        (begins_wait || transmit.question().ends_wait) && !transmit.has_private_owner()
    }

    pub(super) fn replace_mailbox(&mut self, server: usize) {
        let updates = self.servers[server].mailbox.replace(&mut self.cx);
        self.apply_mailbox_updates(server, updates);
    }

    pub(crate) fn close_idle_mailboxes(&mut self) {
        for server in 0..self.servers.servers().len() {
            self.servers[server].mailbox.close_if_idle(&mut self.cx);
        }
    }

    /// Tells the coordinator why a request still waits: it is [`STILL_QUEUED`], or the server is unreachable.
    fn report_wait_status(&mut self, id: RequestId, status: Vote) {
        if let Some(transmit) = self.requests[id].transmit() {
            self.events.push_back(Event::Waiting(transmit.clone(), status));
        }
    }
}
