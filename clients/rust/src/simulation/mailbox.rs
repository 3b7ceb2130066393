//! The mailboxes of a simulated server.

use super::node::{Nanos, Node, Reply, Sender};

const SECOND: Nanos = 1_000_000_000;
const LONGEST_READ: Nanos = 2 * SECOND;
const EXPIRY_AFTER_READ: Nanos = 5 * SECOND;
const EXPIRY_AFTER_CLOSE: Nanos = 2 * SECOND;

/// A mailbox, with the id of a request or the cursor of a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Via {
    pub(super) mailbox: u64,
    pub(super) number: u64,
}

/// An outcome as a read shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Letter {
    pub(super) id: u64,
    pub(super) reply: Reply,
    /// For a grant: milliseconds from the arrival of the read.
    pub(super) lease: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Mailbox {
    name: u64,
    /// Those that no read has acknowledged.
    outcomes: Vec<Outcome>,
    acknowledged: u64,
    last_reader: Sender,
    /// When the read that blocks has arrived.
    read: Option<Nanos>,
    expires: Nanos,
}

#[derive(Clone, Debug)]
struct Outcome {
    id: u64,
    owner: u64,
    reply: Reply,
}

impl Node {
    pub(super) fn has_mailbox(&self, name: u64) -> bool {
        self.mailboxes.iter().any(|mailbox| mailbox.name == name)
    }

    /// `LOCK.NEXT`. Returns `None` if the answer comes later.
    pub(super) fn read(&mut self, now: Nanos, sender: Sender, via: Option<Via>) -> Option<Reply> {
        let clock = self.clock(now);
        let Some(Via { mailbox: name, number: cursor }) = via else {
            self.mailboxes_made += 1;
            let (name, expires) = (self.mailboxes_made, clock + EXPIRY_AFTER_READ);
            let outcomes = Vec::new();
            self.mailboxes.push(Mailbox {
                name,
                outcomes,
                acknowledged: 0,
                last_reader: sender,
                read: None,
                expires,
            });
            return Some(Reply::Mail { mailbox: name, cursor: 0, letters: Vec::new() });
        };
        let Some(mailbox) = self.mailboxes.iter_mut().find(|mailbox| mailbox.name == name) else {
            return Some(Reply::Error("NOMAILBOX unknown"));
        };

        if mailbox.read.is_some() {
            let empty = Reply::Mail { mailbox: name, cursor: mailbox.acknowledged, letters: Vec::new() };
            self.replies.push((mailbox.last_reader, empty));
        }
        mailbox.outcomes.drain(..cursor.saturating_sub(mailbox.acknowledged) as usize);
        mailbox.acknowledged = mailbox.acknowledged.max(cursor);
        mailbox.last_reader = sender;
        mailbox.read = Some(clock);
        mailbox.expires = clock + LONGEST_READ + EXPIRY_AFTER_READ;
        None
    }

    pub(super) fn post(&mut self, via: Via, owner: u64, reply: Reply) {
        if let Some(holder) = self.holder(owner).filter(|_| matches!(reply, Reply::Fence(_))) {
            holder.unshown_in = Some(via.mailbox);
        }
        if let Some(mailbox) = self.mailboxes.iter_mut().find(|mailbox| mailbox.name == via.mailbox) {
            mailbox.outcomes.push(Outcome { id: via.number, owner, reply });
        }
    }

    pub(super) fn disconnect_readers(&mut self, now: Nanos, is_closed: impl Fn(Sender) -> bool) {
        let expires = self.clock(now) + EXPIRY_AFTER_CLOSE;
        for mailbox in self.mailboxes.iter_mut().filter(|mailbox| is_closed(mailbox.last_reader)) {
            mailbox.read = None;
            mailbox.expires = mailbox.expires.min(expires);
        }
    }

    /// Lets all mailboxes expire at the next opportunity, whatever their readers do.
    pub(super) fn spoil_mailboxes(&mut self) {
        for mailbox in &mut self.mailboxes {
            mailbox.expires = 0;
        }
    }

    /// The requests of an expired mailbox leave their queues, and the grants that no reply has shown are undone.
    pub(super) fn expire_mailboxes(&mut self, clock: Nanos) {
        for mailbox in self.mailboxes.extract_if(.., |mailbox| mailbox.expires <= clock) {
            self.queue.retain(|waiter| waiter.command.via.is_none_or(|via| via.mailbox != mailbox.name));
            self.holders.retain(|holder| holder.unshown_in != Some(mailbox.name));
            if mailbox.read.is_some() {
                self.replies.push((mailbox.last_reader, Reply::Error("NOMAILBOX expired")));
            }
        }
    }

    /// Answers the reads that have an outcome, or have blocked long enough.
    pub(super) fn answer_reads(&mut self, clock: Nanos) {
        for index in 0..self.mailboxes.len() {
            let mailbox = &mut self.mailboxes[index];
            let has_outcomes = !mailbox.outcomes.is_empty();
            let Some(arrived) =
                mailbox.read.take_if(|arrived| has_outcomes || *arrived + LONGEST_READ <= clock)
            else {
                continue;
            };
            mailbox.expires = clock + EXPIRY_AFTER_READ;

            let Mailbox { name, outcomes, acknowledged, last_reader, .. } = mailbox.clone();
            let cursor = acknowledged + outcomes.len() as u64;
            let letters = outcomes.into_iter().map(|outcome| self.letter(outcome, arrived)).collect();
            self.replies.push((last_reader, Reply::Mail { mailbox: name, cursor, letters }));
        }
    }

    /// A grant is checked against the lease at the moment in which it is sent.
    fn letter(&mut self, Outcome { id, owner, reply }: Outcome, read_arrived: Nanos) -> Letter {
        let Reply::Fence(fence) = reply else { return Letter { id, reply, lease: 0 } };
        let Some(holder) = self.holder(owner).filter(|holder| holder.fence == fence) else {
            return Letter {
                id,
                reply: Reply::Error("TRYAGAIN the lease ended before its grant was read"),
                lease: 0,
            };
        };

        holder.unshown_in = None;
        Letter { id, reply, lease: (holder.deadline - read_arrived) / 1_000_000 }
    }

    /// When the mailboxes have to be looked at, by the server's clock.
    pub(super) fn mailbox_deadlines(&self) -> impl Iterator<Item = Nanos> {
        self.mailboxes
            .iter()
            .map(|mailbox| mailbox.read.map_or(mailbox.expires, |arrived| arrived + LONGEST_READ))
    }
}
