//! Lets a test see the warnings that the client logs.

use std::fmt::{Debug, Write};

use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber, field::Field};

use crate::support::alone;

/// Gives each warning to a function.
struct Logger {
    log: fn(String),
}

impl Subscriber for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| _ = write!(line, "{field}={value:?} "));

        (self.log)(line);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// A process has only one logger, so this reruns the test with the full name `test` in a child process.
///
/// Returns true in the child, where `log` then gets each warning. Returns false in the parent, once the child has passed.
pub(crate) fn is_alone_with_logger(test: &str, log: fn(String)) -> bool {
    if std::env::var("REDISLOCK_TEST_URL").is_ok() {
        tracing::subscriber::set_global_default(Logger { log }).unwrap();
        return true;
    }

    let output = alone(test, "").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");

    false
}
