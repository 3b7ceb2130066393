//! Asks a server whether it grants locks now.

use crate::client::redis::cmd;
use crate::client::{Owner, Server, Vote};
use crate::obstacle::Obstacle;
use crate::query::stats::Stats;
use crate::query::{self, Answer};

/// Returns why the server of this key grants no locks, or `None` if it does grant.
///
/// # Errors
/// If the server does not tell, as to a user who may send neither INFO nor LOCK.RENEW.
pub(crate) async fn obstacle(server: &Server, key: &[u8]) -> Result<Option<Obstacle>, Vote> {
    // INFO comes first, because a server answers it while writes are paused.
    let info: Answer<String> = query::send(server, cmd("INFO").arg("lock").take()).await?;

    match info {
        Ok(info) => Ok(Stats::parse(&info).obstacle()),
        Err(_) => obstacle_to_renewal(server, key).await,
    }
}

/// Reclaims a lease that nobody has. That changes nothing, and gets Null only from a server that grants locks.
async fn obstacle_to_renewal(server: &Server, key: &[u8]) -> Result<Option<Obstacle>, Vote> {
    let reclaim = cmd("LOCK.RENEW").arg((key, Owner::random().as_bytes(), 1, "RECLAIM", 0)).take();
    let answer: Answer<Option<u64>> = query::send(server, reclaim).await?;

    match answer.map_err(Vote::from_error) {
        Ok(_) => Ok(None),
        Err(vote) => Obstacle::of(&vote).map(Some).ok_or(vote),
    }
}
