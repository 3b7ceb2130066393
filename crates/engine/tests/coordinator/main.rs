//! The crate as other drivers use it.

mod careless;
mod example;
mod rules;

use std::time::Duration;

use redis::{Arg, Cmd, Value};
use redislock_engine::Moment;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn at(millis: u64) -> Moment {
    Moment::at(ms(millis))
}

fn words(command: &Cmd) -> Vec<String> {
    let word = |argument| match argument {
        Arg::Simple(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        _ => unreachable!("no command has a cursor"),
    };
    command.args_iter().map(word).collect()
}

fn error(text: &str) -> Value {
    redis::parse_redis_value(format!("-{text}\r\n").as_bytes()).unwrap()
}
