//! The commands and replies that pass between a simulated client and a simulated server.

use std::collections::BTreeMap;
use std::time::Duration;

use redis::{Arg, Cmd, Value};
use redislock_engine::{Ask, Id, Mode, Terms};

use crate::router::message::{Message, Payload};

/// Nanoseconds.
pub(super) type Nanos = u64;

pub(super) fn nanos(duration: Duration) -> Nanos {
    duration.as_nanos() as Nanos
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sender {
    pub(super) client: usize,
    pub(super) connection: Id,
    pub(super) serial: u64,
}

/// A mailbox, with the id of a request or the cursor of a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Via {
    pub(super) mailbox: u64,
    pub(super) number: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Command {
    pub(super) ask: Ask,
    pub(super) ttl: Duration,
    pub(super) nth: Option<u32>,
    pub(super) is_shared: bool,
    pub(super) binds: bool,
    pub(super) has_gt: bool,
    pub(super) is_blind_probe: bool,
    pub(super) reads_holders: bool,
    pub(super) downgrades: bool,
    pub(super) reads_mailbox: bool,
    pub(super) via: Option<Via>,
}

impl Command {
    pub(super) fn new(terms: &Terms, ask: Ask) -> Self {
        let ttl = match ask {
            Ask::Queue { blocking_ttl: ttl, .. } | Ask::Renew { ttl, .. } => ttl,
            _ => terms.ttl,
        };

        Self {
            ask,
            ttl,
            nth: terms.nth,
            is_shared: terms.mode != Mode::Exclusive,
            binds: false,
            has_gt: false,
            downgrades: ask == Ask::Downgrade || ask == Ask::Release && terms.upgrades,
            is_blind_probe: false,
            reads_holders: false,
            reads_mailbox: false,
            via: None,
        }
    }

    pub(super) fn of(message: &Message) -> Self {
        let Message { payload, via, .. } = message;
        let mut command = match payload {
            Payload::Lock(transmit) => Self::new(&transmit.question().terms, transmit.question().ask),
            Payload::Ping => Self::new(&Terms::default(), Ask::Ping),
            _ => Self::new(&Terms::default(), Ask::Other),
        };

        let commands = message.commands();
        let sends =
            |word: &[u8]| commands.iter().flat_map(Cmd::args_iter).any(|arg| arg == Arg::Simple(word));
        command.binds = sends(b"SESSION");
        command.has_gt = sends(b"GT");
        command.reads_holders = command.ask == Ask::Other && sends(b"LOCK.INFO");
        command.is_blind_probe = command.ask == Ask::Other && sends(b"LOCK.ACQUIRE");
        command.reads_mailbox = matches!(payload, Payload::ReadMailbox);

        if let Some(via) = via {
            let mailbox =
                String::from_utf8_lossy(&via.mailbox).parse().expect("a simulated server has named it");
            command.via = Some(Via { mailbox, number: via.number });
            if let Ask::Queue { ttl, .. } = command.ask {
                command.ttl = ttl;
            }
        }
        command
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Fence(u64),
    Null,
    Held(u64),
    Error(&'static str),
    Pending,
    Mail {
        mailbox: u64,
        cursor: u64,
        letters: Vec<Letter>,
    },
    NoIdleLimit,
    /// Their tokens, by their owners.
    Holders(BTreeMap<u64, u64>),
}

impl Reply {
    pub(super) fn values(self) -> Vec<Value> {
        let error = |text: &str| redis::parse_redis_value(format!("-{text}\r\n").as_bytes()).unwrap();
        vec![match self {
            Self::Fence(fence) => Value::Int(fence as i64),
            Self::Null => Value::Nil,
            Self::Held(fence) => error(&format!("HELD {fence} by this owner")),
            Self::Error(text) => error(text),
            Self::Pending => Value::SimpleString("PENDING".into()),
            Self::Mail { mailbox, cursor, letters } => {
                let letters = Value::Array(letters.iter().map(Letter::value).collect());
                Value::Array(vec![bulk(&mailbox.to_string()), Value::Int(cursor as i64), letters])
            }
            Self::Holders(holders) => {
                let holder = |(owner, fence): (u64, u64)| {
                    let owner = (bulk("owner"), bulk(&owner.to_string()));
                    Value::Map(vec![owner, (bulk("fence"), Value::Int(fence as i64))])
                };
                Value::Map(vec![(bulk("holders"), Value::Array(holders.into_iter().map(holder).collect()))])
            }
            Self::NoIdleLimit => Value::Map(vec![(bulk("timeout"), bulk("0"))]),
        }]
    }
}

/// An outcome as a read shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Letter {
    pub(super) id: u64,
    pub(super) reply: Reply,
    /// For a grant: milliseconds from the arrival of the read.
    pub(super) lease: u64,
}

impl Letter {
    fn value(&self) -> Value {
        let int = |number: u64| Value::Int(number as i64);
        Value::Array(match self.reply {
            Reply::Fence(fence) => vec![int(self.id), bulk("granted"), int(fence), int(1), int(self.lease)],
            Reply::Error(text) => vec![int(self.id), bulk("error"), bulk(text)],
            _ => vec![int(self.id), bulk("refused")],
        })
    }
}

fn bulk(text: &str) -> Value {
    Value::BulkString(text.into())
}
