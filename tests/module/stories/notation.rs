//! Writes the server's replies in the notation of stories.

use redislock_testkit::{LockInfo, Reply};

use super::script::TIME_SCALE;

/// The tokens of a story so far, in ascending order. Stories call them `#1`, `#2` and so on.
#[derive(Default)]
pub(super) struct Tokens {
    seen: Vec<i64>,
}

impl Tokens {
    /// Adds the tokens in the replies of one step. One that is out of order gets no name, so the story fails.
    pub(super) fn learn<'a>(&mut self, replies: impl Iterator<Item = &'a Reply>) {
        let highest = self.seen.last().copied().unwrap_or(0);
        let mut new: Vec<i64> = replies.filter_map(token_in).filter(|token| *token > highest).collect();

        new.sort_unstable();
        new.dedup();
        self.seen.extend(new);
    }

    /// The real token for `#number`, or one that no holder has.
    pub(super) fn real(&self, number: usize) -> i64 {
        self.seen.get(number - 1).copied().unwrap_or(1)
    }

    fn name(&self, token: i64) -> String {
        match self.seen.iter().position(|seen| *seen == token) {
            Some(index) => format!("#{}", index + 1),
            None => format!("a token below the last one, {token}"),
        }
    }

    pub(super) fn describe(&self, reply: &Reply) -> String {
        match reply {
            Reply::Nil => "null".to_owned(),
            Reply::Int(token) => self.name(*token),
            Reply::Array(pair) => match (pair[0].int(), pair[1].int()) {
                (1, token) => self.name(token),
                (holds, token) => format!("x{holds} {}", self.name(token)),
            },
            Reply::Error(text) => self.describe_error(text),
            other => format!("{other:?}"),
        }
    }

    fn describe_error(&self, text: &str) -> String {
        match text.split(' ').collect::<Vec<_>>()[..] {
            ["HELD", token, ..] => format!("HELD {}", self.name(token.parse().expect("a token"))),
            ["DEADLOCK", ..] => {
                // The message quotes each owner, and ends with the first one again.
                let mut owners: Vec<&str> = text.split('\'').skip(1).step_by(2).collect();
                owners.pop();
                format!("DEADLOCK {}", owners.join(" "))
            }
            ["ERR", "HOLD", .., "has", count, "holds"] => format!("HOLD x{count}"),
            ["ERR", "HOLD", .., "shared"] => "NOTUPGRADED".to_owned(),
            ["ERR", "PERMITS", _, _, _, _, _, "has", count, ..] => {
                format!("PERMITS {}", count.trim_end_matches(','))
            }
            ["ERR", "hold", "count", ..] => "HOLDSFULL".to_owned(),
            ["ERR", "this", "owner", "waits", ..] => "WAITS".to_owned(),
            [code, ..] => code.to_owned(),
            [] => String::new(),
        }
    }

    /// Describes the holders in a reply of LOCK.INFO, for example as `A alone x1 #2 for 100`.
    pub(super) fn describe_holders(&self, reply: &Reply) -> String {
        let Some(info) = LockInfo::read(reply).filter(|info| !info.holders.is_empty()) else {
            return "free".to_owned();
        };
        let mode = if info.mode == "exclusive" { "alone" } else { "shared" };

        let mut holders = Vec::new();
        for (holder, fields) in info.holders.iter().zip(reply.field("holders").array()) {
            let owner = String::from_utf8_lossy(&holder.owner);
            let permits =
                fields.get("permits").map_or(String::new(), |count| format!(" permits {}", count.int()));
            let token = self.name(holder.fence);
            let ttl = (holder.ttl + TIME_SCALE - 1) / TIME_SCALE;
            let bound = if holder.session { " bound" } else { "" };

            holders.push(format!("{owner} {mode}{permits} x{} {token} for {ttl}{bound}", holder.holds));
        }

        holders.join(" + ")
    }
}

fn token_in(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Int(token) => Some(*token),
        Reply::Array(holds_and_token) => Some(holds_and_token[1].int()),
        _ => None,
    }
}
