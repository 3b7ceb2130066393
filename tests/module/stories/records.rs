//! Brings the events of a story's step `stream`, and the real replication stream, into one form for comparison.

use crate::support::stream::{self, Command};

/// A change of one holder.
#[derive(Clone)]
pub(super) struct Record {
    key: String,
    owner: String,
    change: Change,
}

#[derive(Clone, Copy, PartialEq)]
enum Change {
    Ended,
    /// A replicated record does not say whether its holder is new, so each one that has a lease counts as this.
    Granted,
    Updated,
}

impl Record {
    /// Parses an event of a story, such as `k A released`.
    pub(super) fn from_story(item: &str) -> Self {
        let [key, owner, event] = item.split(' ').collect::<Vec<_>>()[..] else { panic!("no event: {item}") };
        let change = match event {
            "released" | "expired" | "revoked" | "closed" => Change::Ended,
            "granted" => Change::Granted,
            _ => Change::Updated,
        };

        Self { key: key.to_owned(), owner: owner.to_owned(), change }
    }

    /// Decodes a replicated command. Returns `None` if it is not one of the module's.
    pub(super) fn from_command(command: &Command) -> Option<Self> {
        let text = stream::told(command);
        let (key, holder) = text.split_once(": ").filter(|_| command[0].starts_with(b"LOCK."))?;

        let owner = holder.split(' ').next()?;
        let change = if holder.ends_with(" gone") { Change::Ended } else { Change::Granted };
        Some(Self { key: key.to_owned(), owner: owner.to_owned(), change })
    }
}

/// Lists the key and owner of each record, grouped by key.
///
/// Leases that end right before a grant are left out, because a hand-off may replicate only the new holder.
pub(super) fn summarize(records: &[Record]) -> Vec<String> {
    let mut records = records.to_vec();
    records.sort_by(|one, other| one.key.cmp(&other.key));

    let mut summary = Vec::new();
    for (index, record) in records.iter().enumerate() {
        let mut later = records[index..].iter().take_while(|later| later.key == record.key);
        let next_lease = later.find(|later| later.change != Change::Ended);
        let is_replaced = next_lease.is_some_and(|next| next.change == Change::Granted);

        if !(record.change == Change::Ended && is_replaced) {
            summary.push(format!("{} {}", record.key, record.owner));
        }
    }

    summary
}
