//! Refuses a `-h` or `-V` that was not meant as a request for the help or the version.
//!
//! Both exit with 0, so `redislock -h HOST acquire -k a -t 1m && work`, a habit from redis-cli, would work without a lock.
//! So would `acquire -shared`, which contains `-h`. The rule is that the two may be combined only with the name of a
//! subcommand and the global options. Nobody types `--help` or `--version` by mistake, so the rule leaves them out.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command, Error};

const ADVICE: &str = "-h prints the help and -V the version, and neither takes a value or further arguments. \
                      Name the server with --node HOST[:PORT], and write long options with two dashes";

/// Passes on the result of parsing the command line, unless it is an accidental help or version.
/// `program` must not be built yet, so that it lacks clap's own flags.
pub(crate) fn refuse_if_accidental(outcome: Error, mut program: Command) -> Error {
    if outcome.use_stderr() || has_long_request(&program) || has_only_short_request(&program) {
        return outcome;
    }

    // `exec -k a -h` may be a question. But it is also what becomes of `-h $HOST` if the variable is empty.
    if std::env::args_os().next_back().is_some_and(|word| word == "-h") {
        let _ = outcome.print();
    }

    program.error(ErrorKind::UnknownArgument, ADVICE)
}

/// Whether the command line would still print the help or the version if `-h` and `-V` did not exist.
fn has_long_request(program: &Command) -> bool {
    let without_short_flags = program
        .clone()
        .disable_help_flag(true)
        .disable_version_flag(true)
        .arg(Arg::new("help").long("help").action(ArgAction::Help).global(true))
        .arg(Arg::new("version").long("version").action(ArgAction::Version));

    without_short_flags.try_get_matches().is_err_and(|outcome| !outcome.use_stderr())
}

/// Whether the command line has nothing but `-h`, `-V`, global options and the name of a subcommand.
fn has_only_short_request(program: &Command) -> bool {
    let mut words: Vec<_> = std::env::args_os().collect();

    let is_subcommand = |word: &OsString| word == "help" || program.find_subcommand(word).is_some();
    if let Some(position) = words.iter().position(is_subcommand) {
        words.remove(position);
    }

    let global_options = Command::new("redislock")
        .disable_help_flag(true)
        .args(program.get_arguments())
        .arg(Arg::new("help").short('h').long("help").action(ArgAction::Count))
        .arg(Arg::new("version").short('V').long("version").action(ArgAction::Count));

    global_options.try_get_matches_from(words).is_ok()
}
