//! Keeps a failover from giving a lock two holders. The core's [`quorum`](redislock_core::quorum) has the rules, and these
//! files connect it to the server's replication.

mod contact;
pub(crate) mod majority;
pub(crate) mod unconfirmed;
