//! The ways to send a command. Each follows it with a probe, which reads and overwrites Ben's string if it may.

use crate::access::support::exchange;
use redislock_testkit::{Client, Reply, Version, cmd};

/// The probe is Lua, since the server checks its permissions only when it runs, even in a transaction.
/// A replica in a cluster refuses the SET to every user, but not the FLUSHALL.
const PROBE: &str = "redis.pcall('GET', '{t}ben:string'), \
                     redis.pcall('SET', '{t}ben:string', 'changed').ok or redis.pcall('FLUSHALL')";

#[derive(Clone, Copy, Debug)]
pub(super) enum Context {
    Alone,
    Pipeline,
    Multi,
    Script,
    Function,
    Guard,
}

impl Context {
    /// The contexts that this server has.
    pub(super) fn all(version: Version) -> Vec<Self> {
        let mut contexts = vec![Self::Alone, Self::Pipeline, Self::Multi, Self::Script];
        contexts.extend(version.has_functions().then_some(Self::Function));
        contexts.extend(version.has_guard().then_some(Self::Guard));

        contexts
    }

    /// Sends the command and the probe, and returns all replies.
    pub(super) fn send(self, client: &mut Client, command: &str) -> Vec<Reply> {
        let probe = &format!(r#"EVAL "return {{{PROBE}}}" 0"#);

        match self {
            Self::Alone => {
                let mut replies = exchange(client, &[command]);
                replies.extend(exchange(client, &[probe]));
                replies
            }
            Self::Pipeline => exchange(client, &[command, probe]),
            Self::Multi => exchange(client, &["MULTI", command, probe, "EXEC"]),
            Self::Script => exchange(client, &[&format!(r#"EVAL "{}" 0 {command}"#, script())]),
            Self::Function => exchange(client, &[&format!("FCALL run 0 {command}")]),
            Self::Guard => {
                let guard = |command| format!("LOCK.GUARD {{t}}anna:lock anna {command}");
                exchange(client, &[&guard(command), &guard("GETSET {t}ben:string changed"), probe])
            }
        }
    }
}

/// Lua that runs its arguments as a command, and then the probe.
fn script() -> String {
    format!("return {{redis.pcall(unpack(ARGV)), {PROBE}}}")
}

/// Loads the function of [`Context::Function`].
pub(super) fn load_function(primary: &mut Client) {
    let library =
        format!("#!lua name=access\nredis.register_function('run', function(_, ARGV) {} end)", script());

    assert_eq!(cmd!(primary, "FUNCTION", "LOAD", library).text(), "access");
}
