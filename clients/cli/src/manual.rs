//! The manual page. Commands and options come from the command line's own description, the rest is here.

use clap::{Arg, Command};
use clap_complete::Shell;
use roff::{Inline, Roff, bold, italic, roman};

use crate::args::{command, usage};
use crate::exit::STATUSES;

const DESCRIPTION: &str = "\
redislock takes locks on one or several Redis or Valkey servers that load the redislock module. `redislock exec` runs \
a command under a lock, as flock(1) does, but for all machines that reach the servers. The other commands show locks \
and take them away.";

/// How `redislock exec` behaves, by subject.
const EXEC: [(&str, &str); 7] = [
    (
        "For how long the lock is held",
        "redislock renews the lock three times in each ttl, and releases it when the command has ended. Processes that \
         the command left running, such as daemons, run on without the lock. redislock names them in one line, unless \
         `--close` is given. With `--wait-for-all` it holds the lock until they have ended, too, and it ends them when \
         the lock is lost. There is no limit on the time unless `--max-hold` sets one: the command gets SIGTERM at that \
         limit and SIGKILL after the grace, and the lock is held until it has ended. With `--hold-at-least`, a command \
         that ends early leaves the lock held until that time is over.",
    ),
    (
        "When the lock is lost",
        "The command and everything that descends from it get SIGTERM, and SIGKILL after the grace. This happens when \
         the lock could not be renewed, and when `redislock break` took the lock away. In the first case SIGTERM comes \
         so early that everything has ended before others get the lock, unless the grace is longer than a sixth of the \
         ttl. A quarantine of the server is no loss: redislock reclaims its lease, except with `--session` or several \
         nodes.",
    ),
    (
        "When redislock is killed",
        "The command and everything that descends from it get SIGTERM, and SIGKILL after the grace, or earlier if the \
         lock ends earlier. This holds when redislock gets SIGKILL, too: a second process, `lock-supervisor`, takes \
         care of it. The lock becomes free when its ttl ends.",
    ),
    (
        "When the job is stopped",
        "Ctrl-Z stops the command together with redislock. Nothing renews the lock meanwhile. If the job goes on \
         within a quarter of the ttl, it still has the lock. Otherwise the command is ended before others get the \
         lock. Give a longer `--ttl` to stop for longer. A job that is stopped while it waits for the lock leaves the \
         queue, and begins to wait anew when it goes on.",
    ),
    (
        "Signals",
        "SIGHUP, SIGINT, SIGQUIT and SIGTERM are passed on to the command and everything that descends from it, \
         SIGUSR1 and SIGUSR2 to the command alone. While redislock waits for the lock, the first four end the wait. When \
         `--wait-for-all` waits for what the command left running, they free the lock, and the processes run on. A \
         command that dies of a signal lets redislock die of the same signal, which shells report as 128 and its \
         number.",
    ),
    (
        "Events",
        "With `--json`, redislock writes a JSON object on a line of standard error for each event: `granted`, \
         `left_running` with the processes that the command left running, `released` or, with `--hold-at-least`, `kept`, `lost` with its \
         reason, `warning` with a message about a server, and `error` with a message and the exit status. All but the \
         last two have the keys, the owner and the fencing token. `released` and `kept` have the field `result`: `ok`, \
         `lost` if the lock was lost before, or `error` if too few servers confirmed. `released` says the same in \
         `outcome`, as `Ok(Freed)`, `Ok(NotHeld)` or `Err(...)`. `kept` has `ttl_ms`, the time until the lock expires.",
    ),
    (
        "What cannot be promised",
        "After `redislock break`, or when a server forgot the lock, others may get it at once, and the command runs \
         beside them until it has ended. Where that does harm, send REDISLOCK_FENCE along with each write, and let the \
         receiver refuse a number that is lower than the highest it has seen.",
    ),
];

/// What `redislock top` shows, by subject.
const TOP: [(&str, &str); 5] = [
    (
        "What it shows",
        "A line for each server: leases held now, requests that wait, and what happened a second. Then the share of waits \
         and holds that took up to 1 ms, 10 ms and so on, in the last minute. Then three tables: the keys with the most \
         waiters, with the longest wait and who holds the lock; the holders that have held longest, with what is left of \
         their leases and with their clients; and what went wrong, newest first. With several servers, NODE names those \
         that a row is about by their numbers.",
    ),
    (
        "Keys",
        "Tab goes to the next table, the arrows choose a row, `s` sorts by the next column, Enter opens a lock or an entry \
         of the log, Esc goes back, and `q` ends. In an open lock, `b` takes it away from the chosen holder, after a \
         question. Only the grant that is shown is hit, not one that came after it.",
    ),
    (
        "Without a terminal",
        "With `--once`, with `--json`, or when the output is no terminal, it writes one view and ends. Durations are then \
         those since the module was loaded. It takes one interval, and as long as a walk through all locks takes. The \
         text has up to 20 rows of each table, and JSON up to 100, with one object for each server on a line.",
    ),
    (
        "What it may ask",
        "INFO, SCAN, LOCK.INFO and LOCK.WAITERS, and SELECT, MULTI and EXEC for locks in other databases; for administrators \
         also LOCK.BUSY, LOCK.LOG and CLIENT LIST, and LOCK.BREAK to take a lock away. When a command is refused, redislock \
         says so in its place and shows the rest.",
    ),
    (
        "What it costs",
        "The holders are found by a walk through the keys of the database that the URL names, up to 30 ms of it in each \
         look. Until the walk has been through all keys once, longer holders may be missing, and redislock says so.",
    ),
];

const ENVIRONMENT: [(&str, &str); 7] = [
    (
        "REDISLOCK_NODES",
        "The servers, as for `--node`, with commas, semicolons or spaces between them. An empty variable counts as not \
         set. Better than the option for a URL with a password, since every user of the machine can read command lines. \
         Percent-encode `#`, `,`, `/`, `?` and `%` in a password.",
    ),
    ("REDISCLI_AUTH", "The password for nodes whose URL has none, unless `--password-file` is given."),
    ("REDIS_URL", "Not used. If it is set and no node is named, redislock says so."),
    (
        "SSL_CERT_FILE",
        "The certificates to trust for TLS instead of those of the system, unless `--cacert` is given.",
    ),
    ("REDISLOCK_KEY", "Set for the command of `exec`: the key; several with spaces between them."),
    ("REDISLOCK_OWNER", "Set for the command of `exec`: the owner that holds the lock."),
    (
        "REDISLOCK_FENCE",
        "Set for the command of `exec`: the fencing token, a number that is higher for every new holder.",
    ),
];

const EXAMPLES: [(&str, &str); 10] = [
    (
        "Run a backup, unless another machine does already:",
        "redislock exec -n -k backup -- tar -cf /srv/backup.tar /srv/data",
    ),
    (
        "Send a report from cron once, though the clocks of the machines differ by seconds:",
        "redislock exec -n -E 0 -k report --hold-at-least 1m -- ./report.sh",
    ),
    (
        "Deploy one after the other, and wait up to ten minutes:",
        "redislock exec -k deploy -w 10m -- ./deploy.sh",
    ),
    (
        "Let no more than three machines download at once:",
        "redislock exec -k download -l 3 -w forever -- ./download.sh",
    ),
    (
        "Lock on a majority of three servers:",
        "redislock exec -u redis://a -u redis://b -u redis://c -k report -- ./report.sh",
    ),
    (
        "See who holds a lock, and take it away from this one holder:",
        "redislock info deploy; redislock break deploy --owner OWNER --fence FENCE",
    ),
    (
        "Take a lock, and release it in another process:",
        "owner=$(redislock acquire -k import -t 1h) && redislock release import --owner \"$owner\"",
    ),
    ("Put the present state of all locks into a report:", "redislock top --once"),
    (
        "Find all that an owner holds or waits for, and take it away:",
        "redislock list --owner OWNER; redislock break --owner OWNER",
    ),
    (
        "Give a job several locks under one name, so that the server sees a deadlock:",
        "redislock exec -k a -- sh -c 'redislock exec --owner \"$REDISLOCK_OWNER\" -k b -- ./job.sh'",
    ),
];

pub(crate) fn completions(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), env!("CARGO_BIN_NAME"), &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// The manual page, in the language of man(7).
pub(crate) fn page() -> String {
    let mut page = Roff::new();
    let version = concat!("redislock ", env!("CARGO_PKG_VERSION"));
    page.control("TH", ["REDISLOCK", "1", " ", version, "User Commands"]);
    page.control("SH", ["NAME"]);
    page.text([roman("redislock - locks over Redis servers, for shell scripts and operators")]);
    describe_commands(&mut page);
    page.control("SH", ["HOW EXEC WORKS"]);
    for (subject, body) in EXEC {
        page.control("SS", [subject]).text(text(body));
    }
    page.control("SH", ["HOW TOP WORKS"]);
    for (subject, body) in TOP {
        page.control("SS", [subject]).text(text(body));
    }
    page.control("SH", ["EXIT STATUS"]);
    page.text(text("`exec` ends as its command does. Otherwise, and for the other commands, it is 0 or:"));
    STATUSES.iter().for_each(|(status, meaning)| item(&mut page, [bold(status.to_string())], meaning));
    page.control("SH", ["ENVIRONMENT"]);
    ENVIRONMENT.iter().for_each(|(name, meaning)| item(&mut page, [bold(*name)], meaning));
    page.control("SH", ["EXAMPLES"]);
    for (purpose, call) in EXAMPLES {
        page.control("PP", []).text(text(purpose));
        page.control("PP", []).control("RS", ["4"]).control("nf", []).text([roman(call)]);
        page.control("fi", []).control("RE", []);
    }
    page.control("SH", ["SEE ALSO"]).text([bold("flock"), roman("(1), "), bold("timeout"), roman("(1)")]);
    page.render()
}

/// What is known of the commands from the command line's description.
fn describe_commands(page: &mut Roff) {
    let mut command = command();
    command.build();
    page.control("SH", ["SYNOPSIS"]);
    for command in commands(&command) {
        page.text([bold(usage(command))]).control("br", []);
    }
    page.control("SH", ["DESCRIPTION"]).text(text(DESCRIPTION));
    page.control("SH", ["COMMANDS"]);
    commands(&command).for_each(|command| describe(page, command));
    page.control("SH", ["OPTIONS OF ALL COMMANDS"]);
    command.get_arguments().for_each(|option| argument(page, option));
}

fn commands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| command.get_name() != "help")
}

/// One command with its own options.
fn describe(page: &mut Roff, command: &Command) {
    page.control("SS", [usage(command).as_str()]);
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    for (index, paragraph) in about.split("\n\n").enumerate() {
        if index > 0 {
            page.control("PP", []);
        }
        page.text(text(paragraph));
    }
    let own = command.get_arguments().filter(|argument| !argument.is_global_set());
    own.for_each(|option| argument(page, option));
}

fn argument(page: &mut Roff, argument: &Arg) {
    if matches!(argument.get_id().as_str(), "help" | "version") {
        return;
    }
    let value = argument.get_value_names().and_then(<[_]>::first).map(ToString::to_string);
    let value = value.filter(|_| argument.get_action().takes_values());
    let names = [
        argument.get_short().map(|short| format!("-{short}")),
        argument.get_long().map(|long| format!("--{long}")),
    ];
    let mut title = vec![bold(names.into_iter().flatten().collect::<Vec<_>>().join(", "))];
    title.extend(
        value.map(|value| italic(if argument.is_positional() { value } else { format!(" {value}") })),
    );
    let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string).unwrap_or_default();
    let defaults: Vec<_> =
        argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let shows_default = argument.get_action().takes_values() && !defaults.is_empty();
    let default = if shows_default { format!(" [default: {}]", defaults.join(" ")) } else { String::new() };
    item(page, title, &format!("{help}{default}"));
}

fn item(page: &mut Roff, title: impl Into<Vec<Inline>>, body: &str) {
    page.control("TP", []).text(title);
    for (index, paragraph) in body.split("\n\n").enumerate() {
        if index > 0 {
            page.control("IP", []);
        }
        page.text(text(paragraph));
    }
}

/// Text with what stands between backticks in bold.
fn text(text: &str) -> Vec<Inline> {
    let parts = text.split('`').enumerate();
    parts.map(|(index, part)| if index % 2 == 0 { roman(part) } else { bold(part) }).collect()
}
