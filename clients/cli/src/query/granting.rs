//! Asks a server whether it grants locks now.

use crate::client::redis::cmd;
use crate::client::{Owner, Server, Vote};
use crate::obstacle::Obstacle;
use crate::query::stats::Stats;
use crate::query::{self, Answer};

/// A day, which is the default of `max-ttl`, and a minute, in milliseconds.
const LONG_TTLS: [u64; 2] = [86_400_000, 60_000];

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

/// A primary that is in doubt refuses only long renewals. So this tries long ones first, although `max-ttl` may forbid them.
async fn obstacle_to_renewal(server: &Server, key: &[u8]) -> Result<Option<Obstacle>, Vote> {
    for ttl in LONG_TTLS {
        if let Ok(obstacle) = reclaim_missing_lease(server, key, ttl).await? {
            return Ok(obstacle);
        }
    }

    reclaim_missing_lease(server, key, 1).await?
}

/// Reclaims a lease that nobody has, which changes nothing. The inner error is a reply that shows no obstacle.
async fn reclaim_missing_lease(
    server: &Server,
    key: &[u8],
    ttl: u64,
) -> Result<Result<Option<Obstacle>, Vote>, Vote> {
    let reclaim = cmd("LOCK.RENEW").arg((key, Owner::random().as_bytes(), ttl, "RECLAIM", 0)).take();
    let answer: Answer<Option<u64>> = query::send(server, reclaim).await?;

    Ok(match answer.map_err(Vote::from_error) {
        Ok(_) => Ok(None),
        Err(vote) => Obstacle::of(&vote).map(Some).ok_or(vote),
    })
}
