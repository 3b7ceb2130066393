//! The mailboxes of a simulated server.

use super::protocol::{Letter, Nanos, Reply, Sender, Via};

const SECOND: Nanos = 1_000_000_000;
const LONGEST_READ: Nanos = 2 * SECOND;
const EXPIRY_AFTER_READ: Nanos = 5 * SECOND;
const EXPIRY_AFTER_CLOSE: Nanos = 2 * SECOND;

/// The replies to requests that have blocked, with their receivers.
type Replies = Vec<(Sender, Reply)>;

/// All times are those of the server's clock.
#[derive(Clone, Debug, Default)]
pub(super) struct Mailboxes {
    all: Vec<Mailbox>,
    last_name: u64,
}

#[derive(Clone, Debug)]
struct Mailbox {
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
pub(super) struct Outcome {
    pub(super) id: u64,
    pub(super) owner: u64,
    pub(super) reply: Reply,
}

impl Mailboxes {
    pub(super) fn contains(&self, name: u64) -> bool {
        self.all.iter().any(|mailbox| mailbox.name == name)
    }

    /// `LOCK.NEXT`. Returns `None` if the answer comes later.
    pub(super) fn read(
        &mut self,
        clock: Nanos,
        sender: Sender,
        via: Option<Via>,
        replies: &mut Replies,
    ) -> Option<Reply> {
        let Some(Via { mailbox: name, number: cursor }) = via else {
            self.last_name += 1;
            let (name, expires) = (self.last_name, clock + EXPIRY_AFTER_READ);
            let outcomes = Vec::new();
            self.all.push(Mailbox {
                name,
                outcomes,
                acknowledged: 0,
                last_reader: sender,
                read: None,
                expires,
            });
            return Some(Reply::Mail { mailbox: name, cursor: 0, letters: Vec::new() });
        };
        let Some(mailbox) = self.all.iter_mut().find(|mailbox| mailbox.name == name) else {
            return Some(Reply::Error("NOMAILBOX unknown"));
        };

        if mailbox.read.is_some() {
            let empty = Reply::Mail { mailbox: name, cursor: mailbox.acknowledged, letters: Vec::new() };
            replies.push((mailbox.last_reader, empty));
        }
        mailbox.outcomes.drain(..cursor.saturating_sub(mailbox.acknowledged) as usize);
        mailbox.acknowledged = mailbox.acknowledged.max(cursor);
        mailbox.last_reader = sender;
        mailbox.read = Some(clock);
        mailbox.expires = clock + LONGEST_READ + EXPIRY_AFTER_READ;
        None
    }

    pub(super) fn post(&mut self, via: Via, owner: u64, reply: Reply) {
        if let Some(mailbox) = self.all.iter_mut().find(|mailbox| mailbox.name == via.mailbox) {
            mailbox.outcomes.push(Outcome { id: via.number, owner, reply });
        }
    }

    pub(super) fn disconnect_readers(&mut self, clock: Nanos, is_closed: impl Fn(Sender) -> bool) {
        let expires = clock + EXPIRY_AFTER_CLOSE;
        for mailbox in self.all.iter_mut().filter(|mailbox| is_closed(mailbox.last_reader)) {
            mailbox.read = None;
            mailbox.expires = mailbox.expires.min(expires);
        }
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
    }

    /// Lets all mailboxes expire at the next opportunity, whatever their readers do.
    pub(super) fn spoil(&mut self) {
        for mailbox in &mut self.all {
            mailbox.expires = 0;
        }
    }

    /// Removes the mailboxes that have expired, and returns their names.
    pub(super) fn expire(&mut self, clock: Nanos, replies: &mut Replies) -> Vec<u64> {
        let expired: Vec<_> = self.all.extract_if(.., |mailbox| mailbox.expires <= clock).collect();

        for mailbox in expired.iter().filter(|mailbox| mailbox.read.is_some()) {
            replies.push((mailbox.last_reader, Reply::Error("NOMAILBOX expired")));
        }
        expired.iter().map(|mailbox| mailbox.name).collect()
    }

    /// Answers the reads that have an outcome, or have blocked long enough. `letter` also gets the arrival of the read.
    pub(super) fn answer_reads(
        &mut self,
        clock: Nanos,
        replies: &mut Replies,
        mut letter: impl FnMut(Outcome, Nanos) -> Letter,
    ) {
        for mailbox in &mut self.all {
            let has_outcomes = !mailbox.outcomes.is_empty();
            let Some(arrived) =
                mailbox.read.take_if(|arrived| has_outcomes || *arrived + LONGEST_READ <= clock)
            else {
                continue;
            };
            mailbox.expires = clock + EXPIRY_AFTER_READ;

            let cursor = mailbox.acknowledged + mailbox.outcomes.len() as u64;
            let letters = mailbox.outcomes.iter().map(|outcome| letter(outcome.clone(), arrived)).collect();
            replies.push((mailbox.last_reader, Reply::Mail { mailbox: mailbox.name, cursor, letters }));
        }
    }

    /// When the mailboxes have to be looked at.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Nanos> {
        self.all.iter().map(|mailbox| mailbox.read.map_or(mailbox.expires, |arrived| arrived + LONGEST_READ))
    }
}
