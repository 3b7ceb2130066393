//! The Redlock coordinator: one lock on a majority of independent servers.
//!
//! This crate only decides. It has no connections, no runtime and no clock. Its *driver* tells it the time and what the
//! nodes have answered, and it says what to ask next. The crate `redislock-client` is such a driver, and is the one that
//! applications use. A single server is the smallest case: a majority of one.
//!
//! # The algorithm
//!
//! Each node is a server with the redislock module, which keeps leases, a queue and fencing tokens by itself. The nodes
//! don't know of each other.
//!
//! 1. **Rounds.** The client asks all nodes for the lock at once. Each answer is a [`Vote`], and a majority of the
//!    *configured* nodes wins. Any two majorities share a node, so two clients can't both win.
//! 2. **Fences.** Each node grants with a token of its own. The lock gets the highest token of its majority, but only
//!    after a majority has recorded that token. Every later majority includes one of those nodes, so it gets a higher
//!    one. To save a round trip, the client proposes a token with its request.
//! 3. **Validity.** The client can't know when a node began the lease. So it counts from the start of the round, and
//!    subtracts an allowance for clock [`drift`]. A majority that leaves no [`validity`] is no grant.
//! 4. **Waiting.** All clients take the nodes in one [order](Context::identify). A client that loses a round keeps its
//!    grants from the nodes before the first one that refused, releases the others, and waits in that node's queue. So
//!    clients never wait for each other in a cycle, and nobody polls. The grant that ends the wait starts a new round.
//! 5. **Outages.** If too few nodes answer, the client releases everything, pauses for a random time, and starts again.
//!    It releases at the silent nodes, too, since only their replies may have been lost.
//! 6. **Split votes.** A *try* waits in no queue. If several tries meet, each may get a minority, and nobody has the lock.
//!    So a try that lost with some grants releases them, and asks again a few times. The earlier its first grant stands in
//!    the order of the nodes, the sooner it comes back, so one of them finds all nodes free.
//! 7. **Renewal.** The holder asks all nodes again, in a [`HolderRound`]. If a majority renews, the [`Lease`] counts from
//!    the start of that round. The lock is lost when its time is over, or when so many nodes refuse that no majority is
//!    left.
//!
//! An [`Acquisition`] does steps 1 to 6:
//!
//! ```text
//!                       a majority has granted, and has the fence on record
//!   request --> ROUND --------------------------------------------------------> won
//!               ^  ^ |
//!               |  | +-- refused --> QUEUE at the first node that refused
//!               |  +-|-- granted ----'
//!               |    +-- too few nodes, or too slow --> PAUSE
//!               +-------- after a random time ----------'
//! ```
//!
//! This is safe if clocks run at the same rate to within 1 %, and if a node that loses its data grants nothing until its
//! leases have expired.
//!
//! # Example
//!
//! A driver for three nodes in memory. One is down, and the other two make different tokens.
//!
//! ```
//! use std::sync::Arc;
//! use std::time::Duration;
//!
//! use redislock_redlock::{Acquisition, Answer, Ask, Context, HolderRound, Lease, Moment, Terms, Vote};
//!
//! // The token of each node, and what it answers.
//! let mut tokens = [Some(70_000), Some(90_000), None];
//! let mut vote_of = |node: usize, ask: Ask| match (&mut tokens[node], ask) {
//!     (None, _) => Vote::Unreachable("connection refused".into()),
//!     (Some(token), Ask::Raise { to }) => {
//!         *token = to;
//!         Vote::Granted(to)
//!     }
//!     (Some(token), _) => Vote::Granted(*token),
//! };
//!
//! let names = ["a", "b", "c"].map(String::from).into();
//! let mut cx = Context::new(names, Duration::from_millis(500), "host/1/example".into(), [7; 32]);
//!
//! let ttl = Duration::from_secs(30);
//! let terms = Terms { keys: [b"report".to_vec()].into(), owner: cx.new_owner(""), ttl, ..Terms::default() };
//!
//! // Carry out the questions until the acquisition is over. A real driver also calls `woken` at `wake_at`.
//! let mut acquisition = Acquisition::start(Arc::new(terms), &[], &mut cx);
//! let won = loop {
//!     let question = cx.questions.remove(0);
//!     let answer = Answer::to(&question, vote_of(question.node, question.ask));
//!     if let Some(result) = acquisition.answer(answer, &mut cx) {
//!         break result?;
//!     }
//! };
//! assert_eq!(won.fence, 90_000);
//!
//! // The holder may rely on the lock for the ttl, less 1 % and 2 ms.
//! let mut lease = Lease { at_most: Moment::NEVER, ..Lease::default() };
//! lease.prolong(ttl, won.started);
//! assert_eq!(lease.valid_until, Moment::at(Duration::from_millis(29_698)));
//!
//! // After a third of the ttl, it renews at a majority.
//! cx.now = lease.renew_at;
//! let mut round = HolderRound::start(acquisition.terms, |_| Some(Ask::renew(ttl)), &mut cx);
//! for question in std::mem::take(&mut cx.questions) {
//!     let answer = Answer::to(&question, vote_of(question.node, question.ask));
//!     if let Some(result) = round.answer(question.ask, answer, None, &mut cx) {
//!         result?;
//!         lease.prolong(ttl, round.started);
//!     }
//! }
//! assert_eq!(lease.valid_until, Moment::at(Duration::from_millis(39_698)));
//!
//! // The lower token was raised before the lock was granted.
//! assert_eq!(tokens, [Some(90_000), Some(90_000), None]);
//! # Ok::<(), redislock_redlock::Error>(())
//! ```
//!
//! # The source, in the order for reading
//!
//! | file | what it has |
//! |---|---|
//! | `votes.rs` | the answers of the nodes, and majorities |
//! | `lease.rs` | validity and drift |
//! | `acquisition.rs` | the three states, and what the owner may have at each node |
//! | `acquisition/round.rs`, `fence.rs`, `queue.rs`, `tries.rs` | a round, its fencing token, the wait, and when a try asks again |
//! | `renewal.rs` | renewals and releases |
//! | `context.rs`, `terms.rs`, `time.rs`, `error.rs` | the types that pass between this crate and its driver |
//!
//! The simulation in `redislock-client` runs this code against crashes, pauses and partitions, and tries every order of
//! messages for two clients and three nodes.
#![forbid(unsafe_code)]

mod acquisition;
mod context;
mod error;
mod lease;
mod renewal;
mod terms;
mod time;
mod votes;

pub use acquisition::{Acquisition, At, Standing, Step, Won};
pub use context::{Answer, Context, Id, Identity, Question, RoundTrip};
pub use error::{Error, LossReason};
pub use lease::{Lease, drift, validity};
pub use renewal::HolderRound;
pub use terms::{Ask, Mode, OwnerId, Replicas, Terms, Wait, generated_owner};
pub use time::{MAX_MILLIS, Moment, millis};
pub use votes::{ASK_AGAIN, UNACKNOWLEDGED, Vote, Votes};
