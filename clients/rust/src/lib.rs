//! Distributed locks over one or several Redis (or Valkey) servers that load the `redislock` module.
//!
//! ```
//! # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
//! use redislock_client::Locker;
//!
//! let locker = Locker::connect(&url)?; // "redis://127.0.0.1"
//!
//! // Waits for its turn, runs, gives the lock back. The work ends when the lock is lost.
//! locker.with("orders:42", async |guard| println!("writing with fence {}", guard.fence())).await?;
//!
//! // The last line of `main`: waits for releases that are under way.
//! locker.close().await;
//! # Ok(()) });
//! ```
//!
//! [`Locker::lock`] makes a request with everything else: a ttl, a limit on waiting, shared holders, a semaphore. It
//! gives a [`Guard`]. One that is dropped is released in the background; a program that ends in that moment without
//! [`Locker::close`] leaves the lock locked for the rest of its ttl.
//!
//! # What is guaranteed, and what is not
//!
//! | nodes | two valid guards at once | the lock survives | fences rise |
//! |---|---|---|---|
//! | **one server** | never, while it [keeps what it acknowledged](#keeping-what-was-acknowledged) | nothing: while the server is down nobody gets the lock | always on that server |
//! | **a primary with replicas** (Sentinel, cluster) | possible after a failover, since replication is asynchronous: a grant that the new primary never saw is granted again. [`acknowledged_by`](LockRequest::acknowledged_by) and `min-replicas-to-write` make that rarer | the loss of the primary | as far as the new primary has seen them; otherwise as well as the servers' clocks agree |
//! | **N independent servers**, three or five | never, while a majority [keeps what it acknowledged](#keeping-what-was-acknowledged) and clocks run at the same rate to within one percent | the loss of a minority | always: see below |
//!
//! In every row *valid* means [`Guard::is_lost`] saying no at that moment. Nothing that a lock service does can stop a
//! program between asking and acting: what must never be written by two holders has to check the [fence](Guard::fence),
//! or be written with [`Guard::guarded`].
//!
//! # Keeping what was acknowledged
//!
//! A server that comes back without its last second of data does not know what it granted in it, and grants it again.
//! `appendonly yes` with `appendfsync always` prevents that; every grant then pays for a write to disk. So does keeping
//! a server that was restarted, or a replica that was promoted, away from its clients for the longest ttl in use: by then
//! every lease that it may have forgotten has ended. A server whose module answers `QUARANTINE` does that by itself, and
//! counts as out of reach meanwhile. A guard that a majority renews takes the lock again at nodes that forgot it.
//!
//! # The critique of Redlock, point by point
//!
//! * **"A paused client writes after its lease ended."** True of every lease. A guard judges its validity by a clock
//!   that counts pauses, at each look and at each step of [`Guard::run`], so that a resumed program learns of the loss
//!   before it goes on. The instant between the look and the write is left; for that there is the fence.
//! * **"Redlock has no fencing tokens."** Here every grant has one, and over several nodes they are ordered, too.
//! * **"It depends on wall clocks."** Leases run on steady clocks, in the servers and here. What remains is the *rate*
//!   of clocks: a hundredth of the ttl and 2 ms are taken off for it.
//! * **"Delays in the network eat the lease."** Validity counts from before the first request of the winning round. A
//!   grant that comes too late to be trusted is a failure, and is released.
//! * **"For efficiency it is too heavy, for correctness not safe enough."** For efficiency use one node. For correctness
//!   use fences, whatever the number of nodes; more nodes make the lock available when one fails, not safer than its
//!   assumptions.
//!
//! # Why fences rise over several nodes
//!
//! A guard is handed out with fence *F* once a majority of the nodes has *F* or more on record, where *F* is the highest
//! that a majority granted. A later guard needs grants from a majority of its own. Two majorities of the same configured
//! nodes share one, which granted the later lock afterwards, above all that it has on record. The later fence is the
//! highest of its majority, so it is higher than *F*. The assumption is that nodes keep what they acknowledged, or stay
//! away until every lease that they may have forgotten has ended; fences then fall back on the servers' clocks.
//!
//! # Waiting
//!
//! Requests wait inside the server, first come, first served, and are granted in the moment of the release or lapse;
//! nothing polls. Over several nodes all clients take the nodes in one order, by the port and the id that each server
//! reports. A client without a majority keeps what lies below the first node that refused, and waits in that node's
//! line. So nobody waits in a circle, and a node that hangs costs the others a few node timeouts once.
//!
//! # Runtimes
//!
//! The futures run on any executor. A locker has one thread, which renews and releases while your threads are busy.
//! Over plain TCP on Unix the caller writes its request itself, and its tokio runtime reads the reply. In all other
//! cases, and with `panic = "abort"`, the reply passes the locker's thread. A tokio runtime without `enable_io` works,
//! too, but tokio reports the missing driver once by a panic message. The locker catches that panic.
//!
//! # Features
//!
//! None is on by default.
//!
//! * `blocking`: a front without async (module `blocking`)
//! * `tls`: `rediss://` nodes, and clients with certificates of their own
//!
//! # Observing
//!
//! Spans and events go to [`tracing`](https://docs.rs/tracing), figures to the [`metrics`](https://docs.rs/metrics)
//! facade: `redislock_acquisitions_total`, `redislock_acquire_seconds`, `redislock_held`, `redislock_held_seconds`,
//! `redislock_renewals_total`, `redislock_lost_total`, `redislock_releases_total` and
//! `redislock_waits_held_back_total`.
#![cfg_attr(docsrs, feature(doc_cfg))]

mod address;
#[cfg(feature = "blocking")]
pub mod blocking;
#[allow(unexpected_cfgs, reason = "`--cfg redislock_steady_clock` tests what other systems have")]
mod clock;
mod driver;
mod engine;
mod error;
mod guard;
mod inspect;
mod locker;
mod net;
mod origin;
mod owner;
mod request;
mod server;
#[cfg(test)]
mod simulation;
mod terms;
mod votes;

pub use address::node_urls;
pub use error::{Error, LossReason};
pub use guard::Guard;
pub use inspect::{HolderInfo, LockInfo, WaiterInfo};
pub use locker::{Locker, LockerBuilder};
pub use owner::Owner;
/// The `redis` crate in the version that this one takes clients of, and gives replies of.
pub use redis;
pub use request::LockRequest;
pub use server::Server;
pub use votes::{Vote, Votes};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
