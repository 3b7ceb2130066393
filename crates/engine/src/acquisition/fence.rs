//! Derives one fencing token from the different tokens that the nodes have granted.
//!
//! The lock gets the highest token of a majority, but only after a majority has recorded that token. Every later
//! majority includes one of those nodes, so the next holder gets a higher token.
//!
//! For example, two of three nodes grant with the tokens 5 and 9. The client raises the 5 to 9 with `LOCK.FENCE`. When
//! that has succeeded, it holds the lock with the token 9.

use super::standing::TokenRaise;
use super::{Acquisition, Step};
use crate::context::Context;
use crate::question::Ask;
use crate::votes::Vote;

/// One node's grant. Grants sort by their token.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Grant {
    token: u64,
    node: usize,
}

impl Acquisition {
    /// Returns a token to send with the request. If the nodes accept it, they agree without a second round trip.
    pub(super) fn propose_token(&self, cx: &mut Context) -> Option<u64> {
        if self.nodes.len() == 1 || self.terms.takes_over {
            return None;
        }

        // A nested hold keeps the token of the outer one.
        self.terms.fence.or_else(|| cx.proposals.propose(cx.wall, cx.now))
    }

    /// Returns the lock's token if a majority has recorded it. If a majority has granted with different tokens, this
    /// raises the lower ones, and returns `None` for now.
    pub(super) fn agree_on_token(&mut self, cx: &mut Context) -> Option<u64> {
        if !self.votes.are_won() {
            return None;
        }

        let grant_at = |node| Some(Grant { token: self.token_at(node)?, node });
        let mut grants: Vec<Grant> = (0..self.nodes.len()).filter_map(grant_at).collect();
        grants.sort_unstable();

        // The majority with the lowest tokens is the easiest to agree on. A node with a higher token counts, too.
        let quorum = self.votes.quorum();
        let token = highest_token(&grants[..quorum]);
        let nodes_with_token = grants.iter().filter(|grant| grant.token >= token).count();
        if nodes_with_token >= quorum {
            return Some(token);
        }

        if let Some(majority) = grants.windows(quorum).find(|majority| self.may_agree(majority)) {
            self.raise_tokens(majority, cx);
        }
        None
    }

    /// Returns whether none of these nodes is known to refuse the highest of their tokens.
    fn may_agree(&self, majority: &[Grant]) -> bool {
        let token = highest_token(majority);
        majority.iter().all(|grant| token < self.nodes[grant.node].lowest_refused_token)
    }

    /// Raises the tokens of these nodes to the highest among them. The replies replace their votes.
    fn raise_tokens(&mut self, majority: &[Grant], cx: &mut Context) {
        let to = highest_token(majority);

        for grant in majority.iter().filter(|grant| grant.token < to) {
            self.votes.clear(grant.node);
            self.nodes[grant.node].pending_raise = Some(TokenRaise { from: grant.token, to });
            self.send(grant.node, Ask::Raise { to }, cx);
        }
    }

    /// A node refuses a token that is too far ahead of its clock. Its grant with the lower token is still valid.
    pub(super) fn handle_refused_raise(&mut self, node: usize, raise: TokenRaise, cx: &mut Context) -> Step {
        self.nodes[node].lowest_refused_token = raise.to;
        self.votes.set(node, Vote::Granted(raise.from));
        self.count_votes(cx)
    }

    /// Counts the grant with the highest token as an error, because the other nodes refuse to record that token.
    pub(super) fn discard_highest_token(&mut self, cx: &mut Context) -> Step {
        let node = (0..self.nodes.len()).max_by_key(|node| self.token_at(*node))?;
        let message = format!("its fencing token {} is refused by other nodes", self.token_at(node)?);

        self.votes.set(node, Vote::Rejected(message));
        self.count_votes(cx)
    }
}

fn highest_token(sorted: &[Grant]) -> u64 {
    sorted[sorted.len() - 1].token
}
