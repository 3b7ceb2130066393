//! One command for the server with the module, its counterpart for the plain server, and what their replies must share.

use super::command::Command;
use super::generator::LONG;
use redislock_testkit::Reply;

/// The model of exclusive locks on the plain server. A lock is a stream with the owner in it, since the commands of all
/// other families refuse a stream with WRONGTYPE, as they refuse a lock.
const LOCK_MODEL: &str = "
    local key, name, owner = KEYS[1], ARGV[1], ARGV[2]
    local kind = redis.call('TYPE', key).ok
    if kind ~= 'none' and kind ~= 'stream' then return {err = 'WRONGTYPE not a lock'} end

    local holder = kind == 'stream' and redis.call('XRANGE', key, '-', '+')[1][2][2]
    if name == 'LOCK.ACQUIRE' then
        if holder == owner then return {err = 'HELD already'} end
        if holder then return false end
        redis.call('XADD', key, '1-1', 'owner', owner)
        return 1
    end

    if holder ~= owner then return false end
    if name == 'LOCK.RELEASE' then redis.call('DEL', key) end
    return 1";

/// The part of a reply that must be equal on both servers.
#[derive(Clone, PartialEq)]
pub(super) enum View {
    Whole,
    /// The elements, in any order.
    Unordered,
    /// Whether it is a number or Null, or else the code of the error.
    Outcome,
    Nothing,
    /// The reply of EXEC.
    Each(Vec<View>),
}

impl View {
    fn for_command(command: &Command) -> Self {
        match command.name() {
            "HGETALL" | "SMEMBERS" => Self::Unordered,
            // These tell how a value is stored. That changes when it is reloaded, and differs between a lock and its model.
            "MEMORY" | "OBJECT" | "DUMP" | "PERSIST" => Self::Nothing,
            _ => Self::Whole,
        }
    }

    pub(super) fn of(&self, reply: &Reply) -> Reply {
        match (self, reply) {
            (Self::Nothing, _) => Reply::Nil,
            (Self::Outcome, Reply::Int(_)) => Reply::Int(1),
            (Self::Outcome, Reply::Error(_)) => Reply::Error(reply.error_code().to_owned()),
            (Self::Unordered, Reply::Array(items) | Reply::Set(items)) => sorted(items.iter()),
            (Self::Unordered, Reply::Map(pairs)) => {
                sorted(pairs.iter().flat_map(|(name, value)| [name, value]))
            }
            (Self::Each(views), Reply::Array(items)) if items.len() == views.len() => {
                Reply::Array(views.iter().zip(items).map(|(view, item)| view.of(item)).collect())
            }
            _ => reply.clone(),
        }
    }
}

fn sorted<'a>(items: impl Iterator<Item = &'a Reply>) -> Reply {
    let mut items: Vec<Reply> = items.cloned().collect();
    items.sort_by(|one, other| one.bytes().cmp(other.bytes()));

    Reply::Array(items)
}

#[derive(Clone)]
pub(super) struct Step {
    pub(super) command: Command,
    pub(super) plain_command: Command,
    pub(super) view: View,
}

impl Step {
    /// Both servers get this command.
    pub(super) fn same(command: Command) -> Self {
        Self { view: View::for_command(&command), plain_command: command.clone(), command }
    }

    /// Only the server with the module gets this command.
    pub(super) fn unchecked(command: Command) -> Self {
        Self { command, plain_command: Command::new("PING"), view: View::Nothing }
    }

    /// LOCK.ACQUIRE, LOCK.RENEW or LOCK.RELEASE.
    pub(super) fn lock(name: &str, key: &str, owner: &str) -> Self {
        let ttl = (name != "LOCK.RELEASE").then_some(LONG);

        Self {
            command: Command::new(name).with(key).with(owner).with_all(ttl),
            plain_command: Command::new("EVAL").with_all([LOCK_MODEL, "1", key, name, owner]),
            view: View::Outcome,
        }
    }

    /// The server with the module gets the command inside of LOCK.GUARD. The owner must hold the lock.
    pub(super) fn guarded(command: Command, key: &str, owner: &str) -> Self {
        let guard = Command::new("LOCK.GUARD").with(key).with(owner).with_all(command.words());

        Self { command: guard, ..Self::same(command) }
    }

    /// These steps between MULTI and EXEC.
    pub(super) fn transaction(steps: Vec<Self>) -> Vec<Self> {
        let views = steps.iter().map(|step| step.view.clone()).collect();
        let exec = Self { view: View::Each(views), ..Self::same(Command::new("EXEC")) };
        let queued = steps.into_iter().map(|step| Self { view: View::Whole, ..step });

        [Self::same(Command::new("MULTI"))].into_iter().chain(queued).chain([exec]).collect()
    }
}
