//! What a row of a table is about. That decides what Enter and `b` do, and lets the cursor follow a row that moves.

use super::grant::Grant;
use super::log::Entry;
use super::view::LockId;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Subject {
    /// The row has no action.
    #[default]
    Nothing,
    /// A lock that can be opened. The owner distinguishes the rows of a shared lock's holders, and is empty for a queue.
    Lock { id: LockId, owner: Vec<u8> },
    /// A log entry of the node with this index.
    Entry { node: usize, entry: Entry },
    /// A grant that can be revoked. It has one row for each node.
    Grant { node: usize, grant: Grant },
}

impl Subject {
    /// Whether rows of two different polls are about the same thing.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Nothing, _) => false,
            // An entry's age and count change, but its id stays.
            (Self::Entry { node, entry }, Self::Entry { node: other_node, entry: other_entry }) => {
                node == other_node && entry.id() == other_entry.id()
            }
            _ => self == other,
        }
    }
}
