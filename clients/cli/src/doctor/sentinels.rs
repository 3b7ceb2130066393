//! Asks the Sentinels of a node whether they could fail over.

use std::time::Duration;

use futures_util::future::join_all;

use super::detection::{ADVISED, too_slow};
use super::finding::{Finding, redis_cli};
use super::places::Place;
use crate::ask::Fields;
use crate::client::redis::{RedisResult, cmd, from_redis_value};

/// What each Sentinel says is wrong, or why it says nothing. The first part is its address.
pub(super) async fn examine(
    sentinels: &[Place],
    service: &str,
    limit: Duration,
    ttl: Duration,
) -> Vec<(String, RedisResult<Option<Finding>>)> {
    join_all(
        sentinels.iter().map(async |sentinel| (sentinel.name(), ask(sentinel, service, limit, ttl).await)),
    )
    .await
}

async fn ask(
    sentinel: &Place,
    service: &str,
    limit: Duration,
    ttl: Duration,
) -> RedisResult<Option<Finding>> {
    let mut connection = sentinel.connect(limit).await?;
    let mut send = async |subcommand: &str| {
        connection.send_packed_command(cmd("SENTINEL").arg(subcommand).arg(service)).await?.extract_error()
    };
    let finding = |rule, problem: String, why: &str| {
        Some(Finding { rule, server: sentinel.name(), problem, why: why.to_owned(), commands: Vec::new() })
    };

    match send("CKQUORUM").await {
        Err(error) if error.code() == Some("NOQUORUM") => {
            let why = format!(
                "If the primary fails, no replica is promoted, and all locks expire. Start the missing Sentinels, and \
                 check that they can log in to each other. This one says: {}",
                error.detail().unwrap_or_default()
            );
            return Ok(finding(
                "sentinel-quorum",
                format!("the Sentinels have no quorum for {service}"),
                &why,
            ));
        }
        reply => reply?,
    };

    let primary: Fields = from_redis_value(send("MASTER").await?)?;
    let flags: String = primary.get("flags").unwrap_or_default();

    if flags.contains("_down") {
        let why = "Some clients refuse such a primary, and the Sentinels may replace it. If it runs, check the network \
                   between them, and `sentinel auth-pass`.";
        return Ok(finding(
            "sentinel-primary",
            format!("this Sentinel takes the primary of {service} for down"),
            why,
        ));
    }

    Ok(down_after(sentinel, service, &primary, ttl))
}

/// A primary without replicas has no failover to wait for.
fn down_after(sentinel: &Place, service: &str, primary: &Fields, ttl: Duration) -> Option<Finding> {
    const SETTING: &str = "down-after-milliseconds";

    if primary.get::<u64>("num-slaves")? == 0 {
        return None;
    }

    let timeout = Duration::from_millis(primary.get(SETTING)?);
    let why = too_slow(timeout, ttl)?;

    let mut commands = Vec::new();
    if timeout > ADVISED {
        let advised = ADVISED.as_millis().to_string();
        commands.push(redis_cli(&sentinel.options(), &["SENTINEL", "SET", service, SETTING, &advised]));
    }

    let problem = format!("{SETTING} is {}", timeout.as_millis());
    Some(Finding { rule: "failover-time", server: sentinel.name(), problem, why, commands })
}
