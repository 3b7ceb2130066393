//! What the module costs those who don't use it.

use redislock_testkit::{Builder, cmd};

use crate::meter::{KEY, Meter};
use crate::table::{Row, Table, grouped};

pub(crate) fn table() -> Table {
    let columns = ["instructions", "no module", "module loaded", "after a lock"].map(str::to_owned);
    let rows = vec![
        row("SET key value NX PX ttl", &[], &["SET", KEY, "value", "NX", "PX", "30000"]),
        row("PEXPIRE key ttl", SET, &["PEXPIRE", KEY, "30000"]),
        row("DEL key", SET, &["DEL", KEY]),
    ];
    Table { columns: columns.to_vec(), rows }
}

const SET: &[&str] = &["SET", KEY, "value", "PX", "30000"];

type Words = &'static [&'static str];

fn row(name: &'static str, before: Words, command: Words) -> Row {
    let measure = move || {
        let without = Meter::start(Builder::without_module).cost_at_keys(before, command);
        let loaded = Meter::start(|builder| builder).cost_at_keys(before, command);
        let used = used().cost_at_keys(before, command);
        let more = |cost: u64| {
            let sign = if cost < without { "-" } else { "+" };
            format!("{sign}{}", grouped(cost.abs_diff(without)))
        };
        vec![grouped(without), more(loaded), more(used)]
    };
    Row { name, measure: Box::new(measure) }
}

/// A server where somebody has held a lock for a moment.
fn used() -> Meter {
    let mut meter = Meter::start(|builder| builder);
    cmd!(meter.control, "LOCK.ACQUIRE", "lock", "A", 30_000).int();
    cmd!(meter.control, "LOCK.RELEASE", "lock", "A").int();
    meter
}
