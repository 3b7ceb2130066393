//! Asks all servers of a deployment what they say of themselves.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::access::{ADMINISTERS, FOR_OPERATORS, MOVES, TAKES};
use super::facts::{Clock, Facts};
use super::places::{Place, servers};
use crate::client::Endpoint;
use crate::client::redis::aio::MultiplexedConnection;
use crate::client::redis::{
    Cmd, FromRedisValue, Pipeline, RedisError, RedisResult, Value, cmd, from_redis_value,
    from_redis_value_ref,
};

/// How often a server is asked for the time. The quickest answer is the best for its clock, the one in the middle is the
/// usual one.
const LOOKS: usize = 7;

const SETTINGS: [&str; 16] = [
    "cluster-migration-barrier",
    "cluster-allow-replica-migration",
    "appendfsync",
    "no-appendfsync-on-rewrite",
    "io-threads",
    "save",
    "stop-writes-on-bgsave-error",
    "min-replicas-to-write",
    "timeout",
    "tcp-keepalive",
    "maxclients",
    "maxmemory-clients",
    "bind",
    "protected-mode",
    "aclfile",
    "aof-use-rdb-preamble",
];

#[derive(Default)]
pub(super) struct Survey {
    pub(super) servers: Vec<Facts>,
    /// What is out of reach, and why.
    pub(super) silent: Vec<(String, String)>,
    /// What a server did not tell, and why.
    pub(super) untold: Vec<(String, String)>,
}

/// Looks at the servers behind these addresses, at their replicas, and at members of their clusters that have no slots.
pub(super) async fn look(nodes: Vec<(String, Endpoint)>, limit: Duration) -> Survey {
    let mut survey = Survey::default();
    let mut places = VecDeque::new();
    for (name, endpoint) in nodes {
        match servers(endpoint, limit).await {
            Ok(found) => places.extend(found),
            Err(error) => survey.silent.push((name, words(&error))),
        }
    }
    let mut names: HashSet<_> = places.iter().map(Place::name).collect();
    while let Some(place) = places.pop_front() {
        match ask(&place, limit).await {
            Ok((facts, untold)) => {
                let id = facts.info("run_id");
                let is_known =
                    !id.is_empty() && survey.servers.iter().any(|known| known.info("run_id") == id);
                if place.is_node || !is_known {
                    let others = place.replicas(&facts).into_iter().chain(place.without_slots(&facts));
                    places.extend(others.filter(|other| names.insert(other.name())));
                    survey.untold.extend(untold.into_iter().map(|what| (place.name(), what)));
                    survey.servers.push(facts);
                }
            }
            Err(error) if place.is_spare => {
                let what = format!("this server can't be reached from here: {}", words(&error));
                survey.untold.push((place.name(), what));
            }
            Err(error) => survey.silent.push((place.name(), words(&error))),
        }
    }
    survey
}

/// Some of the redis crate's messages have several lines.
fn words(error: &RedisError) -> String {
    error.to_string().split_whitespace().collect::<Vec<_>>().join(" ")
}

async fn ask(place: &Place, limit: Duration) -> RedisResult<(Facts, Vec<String>)> {
    let mut connection = place.connect(limit).await?;
    let mut untold = Vec::new();
    let (clock, round_trip) = time(&mut connection, &mut untold).await?;
    let names = [TAKES, ADMINISTERS].into_iter().chain(FOR_OPERATORS).chain(MOVES);
    let questions = [("INFO", "everything"), ("ACL", "LIST"), ("CLUSTER", "INFO")]
        .map(|(name, what)| cmd(name).arg(what).take());
    let categories = names.clone().map(|name| cmd("COMMAND").arg("INFO").arg(name).take());
    // One by one, since older servers take one name.
    let settings = SETTINGS.map(|name| cmd("CONFIG").arg("GET").arg(name).take());
    let commands: Vec<_> = questions.into_iter().chain(categories).chain(settings).collect();
    let mut answers = send(&mut connection, &commands).await?.into_iter();
    let info: String = told("INFO", answers.next(), &mut untold);
    let users = told("ACL LIST", answers.next(), &mut untold);
    // An error where there is no cluster.
    let cluster: String = answers.next().and_then(|answer| from_redis_value(answer).ok()).unwrap_or_default();
    let categories = names.zip(&mut answers).filter_map(|(name, answer)| {
        let answer: Vec<Value> = told("COMMAND INFO", Some(answer), &mut untold);
        Some((name.to_owned(), read_categories(answer.first()?)?))
    });
    let categories = categories.collect();
    let settings =
        answers.flat_map(|answer| told::<HashMap<String, String>>("CONFIG GET", Some(answer), &mut untold));
    let info = Facts::read_info(&format!("{info}{cluster}"));
    let settings = settings.chain(Facts::settings_of_module(&info)).collect();
    let members = match info.get("cluster_enabled").map(String::as_str) {
        Some("1") => {
            let answer = send(&mut connection, &[cmd("CLUSTER").arg("NODES").take()]).await?.pop();
            told("CLUSTER NODES", answer, &mut untold)
        }
        _ => String::new(),
    };
    let facts = Facts {
        name: place.name(),
        options: place.options(),
        is_node: place.is_node,
        settings,
        info,
        users,
        members,
        categories,
        clock,
        round_trip,
    };
    Ok((facts, untold))
}

/// Sends commands in one piece. Errors of the server are among the answers, unless it wants a password first.
async fn send(connection: &mut MultiplexedConnection, commands: &[Cmd]) -> RedisResult<Vec<Value>> {
    let mut pipeline = Pipeline::with_capacity(commands.len());
    commands.iter().for_each(|command| _ = pipeline.add_command(command.clone()));
    let answers = connection.send_packed_commands(&pipeline, 0, commands.len()).await?;
    match answers.first() {
        Some(Value::ServerError(error)) if error.code() == "NOAUTH" => Err(error.clone().into()),
        _ => Ok(answers),
    }
}

/// Reads the answer to a question. If there is no answer, notes that in `untold`, once for each question.
fn told<T: FromRedisValue + Default>(question: &str, answer: Option<Value>, untold: &mut Vec<String>) -> T {
    let answer = answer.unwrap_or(Value::Nil).extract_error();
    answer.and_then(|answer| Ok(from_redis_value(answer)?)).unwrap_or_else(|error| {
        let what = format!("{question} is not answered, and what depends on it not checked");
        if !untold.iter().any(|known| known.starts_with(&what)) {
            untold.push(format!("{what}: {}", words(&error)));
        }
        T::default()
    })
}

/// The seventh field of what COMMAND INFO says of a command; `None` when the server does not have it.
fn read_categories(command: &Value) -> Option<Vec<String>> {
    let Value::Array(fields) = command else { return None };
    from_redis_value_ref(fields.get(6)?).ok()
}

async fn time(
    connection: &mut MultiplexedConnection,
    untold: &mut Vec<String>,
) -> RedisResult<(Option<Clock>, Duration)> {
    let mut looks = Vec::with_capacity(LOOKS);
    for _ in 0..LOOKS {
        let (asked, wall) = (Instant::now(), SystemTime::now());
        let answer = send(connection, &[cmd("TIME")]).await?.pop();
        let round_trip = asked.elapsed();
        let here = (wall + round_trip / 2).duration_since(UNIX_EPOCH).unwrap_or_default();
        let there: Option<(u64, u64)> = told("TIME", answer, untold);
        let clock = there.map(|(seconds, micros)| {
            let there = Duration::from_secs(seconds) + Duration::from_micros(micros);
            Clock { ahead: millis(there) - millis(here), error: millis(round_trip / 2) }
        });
        looks.push((round_trip, clock));
    }
    looks.sort_unstable_by_key(|(round_trip, _)| *round_trip);
    Ok((looks[0].1, looks[LOOKS / 2].0))
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
