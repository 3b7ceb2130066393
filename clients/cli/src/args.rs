//! The command line.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

use crate::exit::{self, Failure, NOT_GRANTED, USAGE};
use crate::login::Login;
use crate::name::Name;
use crate::nodes;

/// How long `exec` waits for one server, where nothing else is said.
pub(crate) const EXEC_NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// Locks over one or several Redis servers that load the redislock module.
#[derive(Debug, Parser)]
#[command(name = "redislock", version, arg_required_else_help = true)]
pub(crate) struct Args {
    /// A server, as HOST, HOST:PORT, or as redis://, rediss://, unix://, redis[s]-sentinel:// or redis[s]-cluster:// URL;
    /// several for a lock on a majority of them
    ///
    /// In a list with commas, a node that follows a cluster, a socket or a password parameter needs the prefix redis://.
    #[arg(
        short = 'u',
        long = "node",
        value_name = "URL",
        env = nodes::VARIABLE,
        default_value = nodes::DEFAULT,
        hide_env_values = true,
        global = true
    )]
    nodes: Vec<String>,

    #[arg(skip)]
    nodes_source: Option<ValueSource>,

    /// The longest that one server is waited for in one round [default: 500ms for exec and acquire, 1s for top, 5s
    /// for the others]
    #[arg(long, value_name = "TIME", value_parser = duration, global = true)]
    pub(crate) node_timeout: Option<Duration>,

    /// Write JSON: answers to standard output, events and errors to standard error
    #[arg(short, long, global = true)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) login: Login,

    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Args {
    /// Reads the command line. Otherwise it says what is wrong, or gives the help that was asked for, and the exit
    /// status.
    pub(crate) fn read() -> Result<Self, ExitCode> {
        let args = command().try_get_matches().and_then(|matches| {
            let nodes_source = matches.value_source("nodes");
            let args = Self { nodes_source, ..Self::from_arg_matches(&matches)? };

            args.check()?;
            Ok(args)
        });
        args.map_err(|error| {
            // This fails when the program that reads the help has ended. Then nobody misses it.
            let _ = error.print();
            if error.use_stderr() { ExitCode::from(USAGE) } else { ExitCode::SUCCESS }
        })
    }

    /// Refuses what clap accepts, but what would not do what the user means.
    fn check(&self) -> Result<(), clap::Error> {
        let conflict = |message: &str| Err(Self::command().error(ErrorKind::ArgumentConflict, message));

        // clap lets the nodes behind the subcommand replace those before it, and the lock would be on too few servers.
        if nodes_before_subcommand().is_some_and(|nodes| nodes != self.nodes) {
            return conflict("--node is given before and after the subcommand: name all nodes on one side");
        }

        if let Some(Exec { hold_at_least: Some(shortest), max_hold: Some(longest), .. }) = self.exec()
            && shortest > longest
        {
            return conflict("--hold-at-least is longer than --max-hold");
        }

        Ok(())
    }

    /// Whether the user may believe that REDIS_URL names the server, while the default node is used.
    pub(crate) fn ignores_redis_url(&self) -> bool {
        let needs_nodes = !matches!(self.command, Command::Man | Command::Completions { .. });
        let names_none = match self.nodes_source {
            Some(ValueSource::DefaultValue) => true,
            Some(ValueSource::EnvVariable) => self.nodes.iter().all(|nodes| nodes::is_empty(nodes)),
            _ => false,
        };

        needs_nodes && names_none && std::env::var_os("REDIS_URL").is_some_and(|url| !url.is_empty())
    }

    /// The URL of each node.
    pub(crate) fn nodes(&self) -> Result<Vec<String>, Failure> {
        nodes::urls(&self.nodes, self.nodes_source == Some(ValueSource::EnvVariable))
    }

    pub(crate) fn exec(&self) -> Option<&Exec> {
        if let Command::Exec(exec) = &self.command { Some(exec) } else { None }
    }

    /// How long one server is waited for. A lease runs meanwhile in `exec`; a look is asked once, and has time.
    pub(crate) fn node_timeout(&self) -> Duration {
        self.node_timeout.unwrap_or(match self.command {
            Command::Exec(_) | Command::Acquire(_) => EXEC_NODE_TIMEOUT,
            Command::Top(_) => Duration::from_secs(1),
            _ => Duration::from_secs(5),
        })
    }
}

/// The values of `--node` that stand before the subcommand, if there are any.
fn nodes_before_subcommand() -> Option<Vec<String>> {
    let options = Args::command().get_arguments().cloned().collect::<Vec<_>>();
    let without_subcommands = clap::Command::new("redislock").args(options).allow_external_subcommands(true);
    let matches = without_subcommands.try_get_matches().ok()?;

    if matches.value_source("nodes") != Some(ValueSource::CommandLine) {
        return None;
    }
    Some(matches.get_many::<String>("nodes")?.cloned().collect())
}

/// The command line as clap describes it, from which help, completions and the manual are made.
pub(crate) fn command() -> clap::Command {
    let mut command = Args::command().after_help(exit::explain());
    command.build();
    // Otherwise clap shows `--node` as required after an error, if the environment names the nodes.
    command.mut_subcommands(|command| {
        let usage = usage(&command);
        command.override_usage(usage)
    })
}

pub(crate) fn usage(command: &clap::Command) -> String {
    let usage = command.clone().render_usage().to_string();
    usage.trim_start_matches("Usage: ").to_owned()
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a command while holding a lock
    ///
    /// Waits for the lock, runs the command, and renews the lock until the command has ended. The command finds
    /// REDISLOCK_KEY, REDISLOCK_OWNER and REDISLOCK_FENCE in its environment.
    Exec(Exec),
    /// Take a lock for another process, and write its owner
    ///
    /// The lock stays held until `redislock release` or another client releases it, or until its ttl is over. Nothing
    /// renews it, so choose a ttl that is longer than the work. With `--json` the fencing token is written, too.
    Acquire(Request),
    /// Release a lock that another process has taken
    ///
    /// Releases all holds of the owner. The exit status is 76 if the owner does not hold the lock: then its work may have
    /// overlapped with that of another holder.
    Release {
        /// The key of the lock, also as `list` shows it
        #[arg(value_name = "KEY", required_unless_present = "more_keys", value_parser = name())]
        keys: Vec<Name>,
        /// The same as KEY
        #[arg(short = 'k', long = "key", value_name = "KEY", value_parser = name())]
        more_keys: Vec<Name>,
        /// The owner that holds the lock
        #[arg(long, value_parser = name())]
        owner: Name,
    },
    /// Show who holds a lock, and how many wait for it
    Info(OneKey),
    /// List the keys of the locks that are held or waited for
    ///
    /// Bytes that are not plain text are shown as escapes. `info`, `waiters`, `break` and `release` accept a key in that
    /// form, unless a lock has exactly the name that you typed. `exec` and `acquire` do not interpret escapes.
    List {
        /// A glob-style pattern, as for the command KEYS of Redis
        #[arg(default_value = "*")]
        pattern: String,
        /// Only what this owner holds or waits for
        #[arg(long, value_parser = name())]
        owner: Option<Name>,
    },
    /// Show who waits for a lock, first come first
    Waiters(OneKey),
    /// Take a lock away from its holders
    ///
    /// The next one who waits gets the lock. `redislock exec` ends a command whose lock was taken away.
    ///
    /// With `--owner` and without a key, everything is taken away from this owner: all locks that it holds, and its
    /// positions in queues. redislock shows them and asks first.
    Break {
        /// The key of the lock, also as `list` shows it
        #[arg(group = "lock", required_unless_present_any = ["owner", "named_key"], value_parser = name())]
        key: Option<Name>,
        /// The same as KEY
        #[arg(short = 'k', long = "key", value_name = "KEY", group = "lock", value_parser = name())]
        named_key: Option<Name>,
        /// Only from this owner
        #[arg(long, value_parser = name())]
        owner: Option<Name>,
        /// Only this grant of the owner, so that nobody is hit who got the lock in the meantime
        #[arg(long, requires_all = ["owner", "lock"])]
        fence: Option<u64>,
        /// Do not ask before everything is taken away from an owner
        #[arg(short, long)]
        yes: bool,
    },
    /// Watch the locks of the servers: who waits, who holds, and what went wrong
    ///
    /// Shows the longest queues, the holders by time held, how long waits and holds took, and the last entries of
    /// LOCK.LOG, and goes on until `q` is pressed. Without a terminal it writes one view as text.
    Top(Top),
    /// Find what endangers locks: settings, versions, clocks, rights, replicas
    ///
    /// Looks at each server behind the nodes, also at replicas, Sentinels and all members of a cluster. Writes what is wrong, why
    /// it matters, and the commands that fix it, and nothing if all is well. The commands need the password in
    /// REDISCLI_AUTH. It changes nothing itself. The user needs the rights for INFO, TIME, CONFIG GET, ACL LIST and
    /// COMMAND INFO, and in a cluster for CLUSTER INFO, NODES and SLOTS; what the server does not answer is said on
    /// standard error. The exit status is 1 if something is wrong or could not be checked, and 69 if a primary is out of
    /// reach. Advice alone leaves it at 0.
    ///
    /// Where a server has `retire yes`, it writes what is still in the way of removing the module.
    Doctor {
        /// The ttl that your programs use, against which max-ttl and the times for an answer and a failover are judged
        #[arg(short, long, value_name = "TIME", default_value = "30s", value_parser = duration)]
        ttl: Duration,
        /// Fail only if locks do not work now, for health checks
        ///
        /// Takes and releases a lock named `redislock:doctor:N` on each primary. If the user may not, INFO decides. With
        /// several nodes, a majority is enough.
        #[arg(long)]
        probe: bool,
    },
    /// Write a completion script to standard output
    Completions {
        /// For which shell
        shell: Shell,
    },
    /// Write the manual page to standard output
    ///
    /// Read it with `redislock man | man -l -`.
    Man,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct OneKey {
    /// The key of the lock, also as `list` shows it
    #[arg(value_parser = name())]
    key: Option<Name>,

    /// The same as KEY
    #[arg(short = 'k', long = "key", value_name = "KEY", value_parser = name())]
    named_key: Option<Name>,
}

impl OneKey {
    pub(crate) fn name(&self) -> &Name {
        self.key.as_ref().or(self.named_key.as_ref()).expect("clap requires one of the two")
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Request {
    /// The key of the lock; several times for all of them at once
    #[arg(short = 'k', long = "key", value_name = "KEY", required = true, value_parser = key)]
    pub(crate) keys: Vec<String>,

    /// How long the lock stays locked without a renewal; `exec` renews it while the command runs
    #[arg(short, long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    pub(crate) ttl: Duration,

    /// How long to wait for the lock, or `forever`
    #[arg(short, long, value_name = "TIME", default_value = "10s", value_parser = wait)]
    pub(crate) wait: Wait,

    /// Do not wait: the same as `--wait 0s`
    #[arg(short, long, conflicts_with = "wait")]
    nonblock: bool,

    /// The exit status when the lock was not granted in time
    #[arg(short = 'E', long, value_name = "STATUS", default_value_t = NOT_GRANTED)]
    pub(crate) conflict_exit_code: u8,

    /// Hold the lock together with other shared holders
    #[arg(short, long, conflicts_with = "limit")]
    pub(crate) shared: bool,

    /// Hold the lock together with others, up to so many holders
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(i32::MAX)))]
    pub(crate) limit: Option<u32>,

    /// Count as so many of the holders that `--limit` allows [default: 1]
    ///
    /// The request gets all these permits or none. Upgrade all servers to the module 0.5.0 first: an older replica stops
    /// at the first such lock.
    #[arg(long, value_name = "K", requires = "limit", conflicts_with = "shared", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) permits: Option<u32>,

    /// The name under which the lock is held, at most 512 bytes [default: host, process, command and a random part]
    ///
    /// An owner that holds the lock already is refused at once, so each run needs a name of its own. Give the same
    /// name to locks that one job takes one after the other: then the server sees a deadlock.
    #[arg(long)]
    pub(crate) owner: Option<String>,

    /// A text that tells others who holds the lock or why, at most 256 bytes
    ///
    /// It becomes the end of the generated owner. `redislock info` and `top` show it.
    #[arg(long, value_name = "TEXT", conflicts_with = "owner")]
    pub(crate) label: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Exec {
    #[command(flatten)]
    pub(crate) request: Request,

    /// Free the lock as soon as the connection to the server closes
    ///
    /// When the connection goes silent, the command is ended before the server's `timeout` could close it; without the
    /// right for CONFIG GET, that is taken as 10 s. CLIENT KILL, `maxmemory-clients` or a proxy can close it unnoticed. The
    /// command then overlaps with the next holder for up to one ttl.
    #[arg(long)]
    pub(crate) session: bool,

    /// The longest that the command may run [default: no limit]
    ///
    /// Then it gets SIGTERM, and SIGKILL after the grace. The lock is held until it has ended, and the exit status is 76.
    #[arg(short, long, value_name = "TIME", value_parser = duration)]
    pub(crate) max_hold: Option<Duration>,

    /// Leave the lock held for this long after the grant, even if the command ends earlier
    ///
    /// With `--nonblock`, a short job that several machines start at nearly the same time then runs once. redislock
    /// still exits when the command has ended; the lock expires by itself. TIME must not exceed the server's `max-ttl`:
    /// otherwise redislock prints a warning, and the lock expires within `--ttl`.
    #[arg(long, value_name = "TIME", value_parser = duration, conflicts_with = "session")]
    pub(crate) hold_at_least: Option<Duration>,

    /// How long the command has between SIGTERM and SIGKILL when the lock is lost, or after `--max-hold`
    #[arg(short, long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(crate) grace: Duration,

    /// Hold the lock until all processes that the command started have ended, daemons too
    #[arg(long, conflicts_with = "close")]
    pub(crate) wait_for_all: bool,

    /// Say nothing about processes that the command leaves running
    #[arg(short = 'o', long)]
    pub(crate) close: bool,

    /// The command and its arguments
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Top {
    /// Write one view as text, and end; with `--json` as JSON
    #[arg(long)]
    pub(crate) once: bool,

    /// How often the servers are asked; rates are those of the last such time
    #[arg(short, long, value_name = "TIME", default_value = "1s", value_parser = duration)]
    pub(crate) interval: Duration,
}

impl Request {
    pub(crate) fn wait(&self) -> Wait {
        if self.nonblock { Wait::UpTo(Duration::ZERO) } else { self.wait }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Wait {
    UpTo(Duration),
    Forever,
}

fn name() -> impl TypedValueParser<Value = Name> {
    OsStringValueParser::new().try_map(Name::new)
}

/// An empty key mostly comes from a variable that is not set. All jobs with that fault would share one lock.
fn key(text: &str) -> Result<String, &'static str> {
    Name::new(text.into()).map(|_| text.to_owned())
}

/// A time such as `30s`, `1h 30m` or `250ms`. A bare number is refused, since nobody could tell its unit.
fn duration(text: &str) -> Result<Duration, String> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
        return Err("M may mean minutes or months: write `m` for minutes".to_owned());
    }
    humantime::parse_duration(text).map_err(|error| error.to_string())
}

fn wait(text: &str) -> Result<Wait, String> {
    match text {
        "forever" => Ok(Wait::Forever),
        text => duration(text).map(Wait::UpTo),
    }
}
