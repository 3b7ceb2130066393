//! Waiting without a connection for each waiter.
//!
//! A request that waits names the server's mailbox, and travels over the shared connection. The server answers
//! `PENDING`, and later puts the outcome into the mailbox. One connection, the *reader*, fetches the outcomes of all
//! requests with `LOCK.NEXT`. Reading is also the client's sign of life: a mailbox that nobody reads expires, and its
//! requests leave their queues.

use std::collections::BTreeMap;
use std::mem::{replace, take};
use std::sync::Arc;
use std::time::Duration;

use redis::{Value, from_redis_value_ref};
use redislock_redlock::{ASK_AGAIN, Ask, Id, Moment, Terms, Vote};

use super::{Event, Io, Key, Links, Role, says_replica};
use crate::commands::{Errand, LONGEST_READ, Message, Via, refusal};
use crate::engine::context::Context;
use crate::engine::report::Report;

/// How long the reader goes on after the last wait, for the next one.
const LINGER: Duration = Duration::from_secs(5);

/// By how much a read may be late. A dead reader has to be replaced before its mailbox expires.
const LATE: Duration = Duration::from_secs(1);

/// After this time without an answered read, the mailbox has expired.
const EXPIRED: Duration = Duration::from_secs(7);

/// For how long a server waits for its replicas before it answers `NOREPLICAS`.
const CONFIRMATION: Duration = Duration::from_secs(1);

/// The longest pause before another attempt to connect the reader.
const RECONNECT: Duration = Duration::from_millis(250);

/// How long requests block after a server has offered no mailbox. Then it may have been upgraded.
const FALLBACK: Duration = Duration::from_secs(60);

/// If so many new mailboxes in a row are unknown to the shared connection, the two connections reach different servers.
const MISSES: u32 = 3;

#[derive(Default)]
pub(super) struct Mailbox {
    pub(super) reader: Id,
    /// `None` until the server has created it. So long, no wait has been sent.
    name: Option<Arc<[u8]>>,
    cursor: u64,
    /// The requests that use it, by their ids, and thus in their order.
    waits: BTreeMap<Id, Key>,
    read: Option<Read>,
    heard: Moment,
    used: Moment,
    /// How many readers in a row have ended without an answer.
    failures: u32,
    /// Whether the waiters were told that the server is out of reach.
    is_out_of_reach: bool,
    /// Whether a read was late before. The link may just be slow.
    is_patient: bool,
    /// Whether the server has the setting `replicas`, so that requests for free locks get their outcomes here, too.
    pub(super) has_confirmations: bool,
    misses: u32,
    /// Until when requests block instead.
    unavailable_until: Option<Moment>,
}

/// The read that is under way.
#[derive(Clone, Copy)]
struct Read {
    sent: Moment,
    due: Moment,
}

impl Mailbox {
    /// Whether this request can wait here. An upgrade can't: only `RELEASE ALL` would end its wait, and that would also
    /// end the owner's shared hold.
    pub(super) fn takes(&self, terms: &Terms, now: Moment) -> bool {
        !terms.is_nested() && self.unavailable_until.is_none_or(|until| until <= now)
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures > 0
    }

    pub(super) fn has(&self, key: Key) -> bool {
        self.waits.contains_key(&key.number)
    }

    pub(super) fn forget(&mut self, key: Key, now: Moment) {
        if self.waits.remove(&key.number).is_some() {
            self.used = now;
        }
    }

    pub(super) fn wake_at(&self) -> Moment {
        self.read.map_or(Moment::NEVER, |read| read.due)
    }
}

impl Links {
    /// Whether a request for this lock could wait at this node without blocking.
    pub(crate) fn has_mailbox(&self, node: usize, terms: &Terms, cx: &Context) -> bool {
        self.servers[self.server_for(node, terms)].mailbox.takes(terms, cx.now)
    }

    /// Stops reading where nobody waits.
    pub(crate) fn close_idle_mailboxes(&mut self, cx: &mut Context) {
        for server in 0..self.servers.len() {
            if self.servers[server].mailbox.waits.is_empty() {
                self.drop_mailbox(server, cx);
            }
        }
    }

    pub(super) fn wait_by_mailbox(&mut self, key: Key, server: usize, cx: &mut Context) {
        // The outcome can arrive before the reply PENDING, so the request is known from the start.
        let mailbox = &mut self.servers[server].mailbox;
        mailbox.waits.insert(key.number, key);

        if let Some(name) = mailbox.name.clone() {
            self.send_wait(key, server, name, cx);
        } else if mailbox.reader == 0 {
            self.servers[server].mailbox.reader = self.open(server, Role::Reader, false, Duration::ZERO, cx);
        }
    }

    /// Gives a request for a free lock the time that its outcome may need.
    pub(super) fn await_confirmation(&mut self, key: Key, cx: &Context) {
        let limit = self.requests[&key].question.limit;
        self.set_deadline(key, cx.now.after(limit).after(CONFIRMATION));
    }

    fn send_wait(&mut self, key: Key, server: usize, mailbox: Arc<[u8]>, cx: &mut Context) {
        self.request(key).via = Some(Via { mailbox, number: key.number });
        self.send_shared(key, server, cx);
    }

    /// The shared connection has brought the first reply to a request that names a mailbox.
    pub(super) fn wait_replied(&mut self, key: Key, replies: Vec<Value>, cx: &mut Context) {
        let request = self.request(key);
        let (server, on, serial) = (request.server, request.on, request.question.serial);

        match replies.first() {
            Some(Value::SimpleString(reply)) if reply == "PENDING" => {
                request.on = 0;
                request.deadline = Moment::NEVER;
                let is_queued = matches!(request.question.ask, Ask::Queue { .. });
                self.dequeue(key, on);
                self.servers[server].mailbox.misses = 0;

                if is_queued {
                    self.events.push_back(Event::Waiting { lock: key.asker, serial, vote: Vote::Refused });
                } else {
                    self.await_confirmation(key, cx);
                }
            }
            Some(Value::ServerError(error)) if error.code() == "NOMAILBOX" => {
                self.servers[server].mailbox.misses += 1;
                if self.servers[server].mailbox.misses >= MISSES {
                    self.note_unavailable(server, "the address leads to several servers".into(), cx);
                }
                self.replace_mailbox(server, cx);
            }
            _ => {
                request.lease_start = Some(request.question.asked);
                self.finish(key, Ok(replies), cx);
            }
        }
    }

    /// Sends the next read, which also acknowledges the outcomes of the last one.
    pub(super) fn read_mailbox(&mut self, server: usize, cx: &mut Context) {
        let question = cx.question(self.servers[server].node, Arc::default(), Ask::Other);
        let mailbox = &mut self.servers[server].mailbox;
        let via = mailbox.name.clone().map(|name| Via { mailbox: name, number: mailbox.cursor });

        let late = if mailbox.is_patient { LATE.max(cx.node_timeout) } else { LATE };
        let due = cx.now.after(LONGEST_READ).after(late);
        mailbox.read = Some(Read { sent: cx.now, due });

        let key = Key { asker: 0, number: question.serial };
        let message = Message { question, errand: Some(Errand::Read), via, follows_ask: false };
        self.io.push((mailbox.reader, Io::Write(key, message)));
        self.wake_by(due);
    }

    pub(super) fn mailbox_replied(&mut self, server: usize, replies: &[Value], cx: &mut Context) {
        let Some(read) = self.servers[server].mailbox.read.take() else { return };
        let Some(delivery) = replies.first().and_then(Delivery::parse) else {
            return self.read_failed(server, replies.first().unwrap_or(&Value::Nil), cx);
        };

        let mailbox = &mut self.servers[server].mailbox;
        let is_new = mailbox.name.is_none();
        let name = mailbox.name.get_or_insert_with(|| delivery.mailbox.into()).clone();
        mailbox.cursor = delivery.cursor;
        mailbox.heard = cx.now;
        mailbox.failures = 0;

        if take(&mut mailbox.is_out_of_reach) {
            self.tell_waiters(server, &Vote::Refused);
        }
        if is_new {
            for key in self.waits_at(server) {
                self.send_wait(key, server, name.clone(), cx);
            }
        }
        for outcome in delivery.outcomes {
            self.deliver(server, outcome, read.sent, cx);
        }

        let mailbox = &self.servers[server].mailbox;
        if mailbox.waits.is_empty() && cx.now.since(mailbox.used) >= LINGER {
            self.drop_mailbox(server, cx);
        } else {
            self.read_mailbox(server, cx);
        }
    }

    /// Gives a request its outcome, in the form of the reply that a blocking request would get.
    fn deliver(&mut self, server: usize, outcome: &Value, read_sent: Moment, cx: &mut Context) {
        let Value::Array(parts) = outcome else { return };
        let [Value::Int(id), Value::BulkString(kind), details @ ..] = &parts[..] else { return };
        let Some(key) = self.servers[server].mailbox.waits.get(&id.unsigned_abs()).copied() else { return };

        let reply = match (&kind[..], details) {
            (b"granted", [token @ Value::Int(_), _holds, Value::Int(lease), ..]) => {
                let lease = Duration::from_millis(u64::try_from(*lease).unwrap_or(0));
                let request = self.request(key);
                if let Ask::Queue { ttl, .. } = request.question.ask {
                    request.lease_start = lease_start(read_sent, lease, ttl).map(|start| start.min(cx.now));
                }
                Ok(Value::clone(token))
            }
            (b"refused", _) => Ok(Value::Nil),
            (b"error", [Value::BulkString(text), ..]) => error_reply(text),
            _ => Err(Vote::Rejected(format!("an outcome of unknown shape: {outcome:?}"))),
        };
        self.finish(key, reply.map(|reply| vec![reply]), cx);
    }

    fn read_failed(&mut self, server: usize, reply: &Value, cx: &mut Context) {
        let why = match reply {
            Value::ServerError(error) if error.code() == "NOMAILBOX" => {
                return self.replace_mailbox(server, cx);
            }
            Value::ServerError(error) if error.code() == "ERR" => Vote::Rejected(error.to_string()),
            Value::ServerError(error) => refusal(error),
            other => Vote::Rejected(format!("an answer of unknown shape: {other:?}")),
        };

        if let Vote::Rejected(cause) = why {
            self.note_unavailable(server, cause, cx);
            self.replace_mailbox(server, cx);
        } else if says_replica(reply) && self.servers[server].mailbox.name.is_some() {
            self.replace_mailbox(server, cx);
        } else {
            self.close(self.servers[server].mailbox.reader, &why, cx);
        }
    }

    pub(super) fn note_unavailable(&mut self, server: usize, cause: String, cx: &mut Context) {
        let mailbox = &mut self.servers[server].mailbox;
        mailbox.misses = 0;
        if mailbox.unavailable_until.replace(cx.now.after(FALLBACK)).is_none() {
            cx.reports.push(Report::NoMailbox(self.name_of(server, cx), cause));
        }
    }

    pub(super) fn check_reader(&mut self, server: usize, cx: &mut Context) {
        let mailbox = &mut self.servers[server].mailbox;
        let Some(read) = mailbox.read.filter(|read| read.due <= cx.now) else { return };
        mailbox.is_patient = true;
        mailbox.failures += 1;

        let reader = mailbox.reader;
        self.close(reader, &Vote::silent(read.due.since(read.sent)), cx);
    }

    /// Reconnects, and reads on with the same cursor. Then no outcome and no position is lost.
    pub(super) fn reader_ended(&mut self, server: usize, id: Id, why: &Vote, cx: &mut Context) {
        let mailbox = &mut self.servers[server].mailbox;
        if mailbox.reader != id {
            return;
        }
        mailbox.read = None;

        if mailbox.name.is_none() {
            for key in self.drop_mailbox(server, cx) {
                self.finish(key, Err(why.clone()), cx);
            }
            return;
        } else if mailbox.waits.is_empty() || cx.now.since(mailbox.heard) >= EXPIRED {
            return self.replace_mailbox(server, cx);
        }

        mailbox.failures += 1;
        let is_repeated = mailbox.failures > 1;
        if is_repeated && !replace(&mut mailbox.is_out_of_reach, true) {
            self.tell_waiters(server, why);
        }

        let pause = if is_repeated { cx.up_to(RECONNECT) } else { Duration::ZERO };
        self.servers[server].mailbox.reader = self.open(server, Role::Reader, false, pause, cx);
        self.suspect_failover(server, cx);
    }

    /// Gives the mailbox up, and has all its requests ask again, in their order. The first of them opens a new one.
    pub(super) fn replace_mailbox(&mut self, server: usize, cx: &mut Context) {
        for key in self.drop_mailbox(server, cx) {
            let Some(request) = self.requests.get(&key) else { continue };
            if request.on == 0 && request.sent == 0 && matches!(request.question.ask, Ask::Take { .. }) {
                self.send_again(key, cx);
            } else {
                self.finish(key, Err(Vote::Unreachable(format!("{ASK_AGAIN} the mailbox has ended"))), cx);
            }
        }
    }

    /// Closes the reader, after which the server lets the mailbox expire. Returns the requests that used it.
    fn drop_mailbox(&mut self, server: usize, cx: &mut Context) -> Vec<Key> {
        let mailbox = &mut self.servers[server].mailbox;
        let Mailbox { misses, unavailable_until, .. } = *mailbox;
        let old = replace(mailbox, Mailbox { misses, unavailable_until, used: cx.now, ..Mailbox::default() });

        self.close(old.reader, &Vote::Refused, cx);
        old.waits.into_values().collect()
    }

    fn waits_at(&self, server: usize) -> Vec<Key> {
        self.servers[server].mailbox.waits.values().copied().collect()
    }

    fn tell_waiters(&mut self, server: usize, vote: &Vote) {
        for key in self.waits_at(server) {
            let serial = self.requests[&key].question.serial;
            self.events.push_back(Event::Waiting { lock: key.asker, serial, vote: vote.clone() });
        }
    }
}

/// The reply to a read.
struct Delivery<'a> {
    mailbox: &'a [u8],
    cursor: u64,
    outcomes: &'a [Value],
}

impl<'a> Delivery<'a> {
    fn parse(reply: &'a Value) -> Option<Self> {
        let Value::Array(parts) = reply else { return None };
        let [Value::BulkString(mailbox), cursor, Value::Array(outcomes), ..] = &parts[..] else {
            return None;
        };
        Some(Self { mailbox, cursor: from_redis_value_ref(cursor).ok()?, outcomes })
    }
}

/// The moment from which a lease lasts `ttl`, if it lasts `lease` from the arrival of a read.
///
/// The read may have blocked long before the grant. That time was measured by the server's clock, so it has a drift
/// allowance of its own.
fn lease_start(read_sent: Moment, lease: Duration, ttl: Duration) -> Option<Moment> {
    match lease.checked_sub(ttl) {
        Some(blocked) => Some(read_sent.after(blocked - blocked / 100)),
        None => read_sent.before(ttl - lease),
    }
}

fn error_reply(text: &[u8]) -> Result<Value, Vote> {
    let line = String::from_utf8_lossy(text).replace(['\r', '\n'], " ");
    redis::parse_redis_value(format!("-{line}\r\n").as_bytes()).map_err(|_| Vote::Rejected(line))
}
