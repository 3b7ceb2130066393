//! Asks the Sentinels of a node whether they could fail over.

use std::time::Duration;

use futures_util::future::join_all;

use super::finding::Finding;
use super::places::Place;
use crate::ask::Fields;
use crate::client::redis::{RedisResult, cmd, from_redis_value};

/// What each Sentinel says is wrong, or why it says nothing. The first part is its address.
pub(super) async fn examine(
    sentinels: &[Place],
    service: &str,
    limit: Duration,
) -> Vec<(String, RedisResult<Option<Finding>>)> {
    join_all(sentinels.iter().map(async |sentinel| (sentinel.name(), ask(sentinel, service, limit).await)))
        .await
}

async fn ask(sentinel: &Place, service: &str, limit: Duration) -> RedisResult<Option<Finding>> {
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

    Ok(None)
}
