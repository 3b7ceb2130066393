//! What a lock costs on a server that keeps an append-only file, against what people use for it today.

use redislock_testkit::{Fsync, cmd};

use crate::meter::{KEY, Meter};
use crate::table::{Row, Table, grouped};
use crate::today::{COMPARE_AND_DELETE, COMPARE_AND_EXPIRE, REENTRANT};

const OWNER: &str = "0123456789abcdef0123456789abcdef";
const TTL: &str = "30000";

const ACQUIRE: Words = &["LOCK.ACQUIRE", KEY, OWNER, TTL];
const SET: Words = &["SET", KEY, OWNER, "NX", "PX", TTL];

type Words = &'static [&'static str];

pub(crate) fn table() -> Table {
    let columns = ["with appendonly yes", "instructions", "of SET NX PX", "of the script"];
    let rows = vec![
        row("LOCK.ACQUIRE", &[], ACQUIRE, None),
        row(
            "LOCK.REENTER",
            &[],
            &["LOCK.REENTER", KEY, OWNER, TTL],
            Some((&[], REENTRANT, &[KEY, OWNER, TTL])),
        ),
        row(
            "LOCK.RENEW",
            ACQUIRE,
            &["LOCK.RENEW", KEY, OWNER, TTL],
            Some((SET, COMPARE_AND_EXPIRE, &[KEY, OWNER, TTL])),
        ),
        row(
            "LOCK.RELEASE",
            ACQUIRE,
            &["LOCK.RELEASE", KEY, OWNER],
            Some((SET, COMPARE_AND_DELETE, &[KEY, OWNER])),
        ),
    ];
    Table { columns: columns.map(str::to_owned).to_vec(), rows }
}

/// What is there before it, the script, and its key and arguments.
type Script = (Words, &'static str, Words);

fn row(name: &'static str, before: Words, command: Words, script: Option<Script>) -> Row {
    let measure = move || {
        let mut meter = Meter::start(|builder| builder.aof(Fsync::No));
        let ours = meter.cost_at_keys(before, command);
        let set = meter.cost_at_keys(&[], SET);
        let ratio = |theirs: u64| format!("{:.2}", ours as f64 / theirs as f64);
        let of_script = script.map(|(before, script, arguments)| {
            let sha = cmd!(meter.control, "SCRIPT", "LOAD", script).text().to_owned();
            let command = [&["EVALSHA", &sha, "1"], arguments].concat();
            ratio(meter.cost_at_keys(before, &command))
        });
        vec![grouped(ours), ratio(set), of_script.unwrap_or_default()]
    };
    Row { name, measure: Box::new(measure) }
}
