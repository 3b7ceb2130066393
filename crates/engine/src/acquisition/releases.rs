//! Releases grants that an acquisition can't use, so that they don't block other clients until they expire.
//!
//! A release that arrives late could end a newer grant to the same owner. So a node is marked [`At::Leaving`] when its
//! release is sent, and no round asks it for the lock while it has that mark.

use super::standing::At;
use super::state::State;
use super::{Acquisition, Step};
use crate::context::Context;
use crate::question::Ask;
use crate::votes::Vote;

impl Acquisition {
    /// Releases the lock, and leaves the queue, at one node.
    pub(super) fn release_at(&mut self, node: usize, cx: &mut Context) {
        self.release_where(|other, _| other == node, cx);
    }

    /// Does the same at each node that `is_selected`, given its index and what the owner may have there.
    pub(super) fn release_where(&mut self, is_selected: impl Fn(usize, At) -> bool, cx: &mut Context) {
        for (node, standing) in self.nodes.iter_mut().enumerate() {
            // Don't repeat a pending release. The reply to the second one would not prove that the first has arrived.
            let needs_release = !matches!(standing.at, At::Nothing | At::Leaving);
            if !needs_release || !is_selected(node, standing.at) {
                continue;
            }

            // A release names only the owner, so it would also end the lease of that owner's other user. Such a lease
            // can't be at a node that has granted our request, or has queued it.
            let may_have_others_lease = self.is_owner_in_use && !standing.has_lease() && !standing.has_queued;
            if may_have_others_lease {
                continue;
            }

            let mut release = cx.question(node, self.terms.clone(), Ask::Release);
            release.ends_wait = standing.has_queued;
            if standing.at == At::Asked {
                // If the driver has not sent that request yet, it can drop both.
                release.undoes = standing.awaited;
            }

            standing.at = At::Leaving;
            standing.awaited = Some(release.serial);
            cx.questions.push(release);
        }
    }

    /// Handles the answer to a release. A round that has begun in the meantime has not asked this node yet, and can now.
    ///
    /// Returns `None`, which means that the acquisition continues, unless this node's failure decides its result.
    pub(super) fn handle_release_answer(&mut self, node: usize, vote: &Vote, cx: &mut Context) -> Step {
        self.nodes[node].at = match vote {
            // The release may still arrive, so the node is unusable until a backoff generates a new owner.
            Vote::Unreachable(_) if self.terms.has_generated_owner() => At::Leaving,
            // An owner that the application has chosen can't be replaced, so a later round has to use the node anyway.
            Vote::Unreachable(_) => At::Unsure,
            _ => At::Nothing,
        };

        let round_needs_vote = matches!(self.state, State::Round) && self.votes.get(node).is_none();
        if !round_needs_vote {
            return None;
        }

        if let Vote::Unreachable(why) = vote {
            self.votes.set(node, Vote::Unreachable(format!("has not answered a release: {why}")));
            return self.count_votes(cx);
        }
        self.request_vote(node, cx);
        None
    }
}
