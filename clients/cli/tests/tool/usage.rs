//! The command line, what is written, and the texts that describe it.

use std::process::{Command, Stdio};

use crate::support::*;

#[test]
fn a_wrong_command_line_gives_64_and_help_gives_0() {
    let wrong: [&[&str]; 8] = [
        &[],
        &["lock"],
        &["exec", "--", "true"],
        &["exec", "-k", "k"],
        &["exec", "-k", "k", "--ttl", "30", "true"],
        &["exec", "-k", "k", "--limit", "0", "true"],
        &["exec", "-k", "k", "-n", "-w", "1s", "true"],
        &["break", "k", "--fence", "1"],
    ];
    for arguments in wrong {
        let output = redislock(&[]).args(arguments).output().unwrap();
        assert_eq!((code(&output), text(&output.stdout).as_str()), (64, ""), "{arguments:?}");
        assert!(!output.stderr.is_empty());
    }
    for arguments in [&["--help"][..], &["exec", "-h"], &["help", "exec"], &["--version"]] {
        let output = redislock(&[]).args(arguments).output().unwrap();
        assert_eq!((code(&output), text(&output.stderr).as_str()), (0, ""), "{arguments:?}");
    }
}

#[test]
fn the_usage_after_an_error_does_not_ask_for_a_node_that_the_environment_names() {
    let mut program = redislock(&[]);
    let output = program.env("REDISLOCK_NODES", "redis://a").arg("info").output().unwrap();
    assert!(
        text(&output.stderr).contains("Usage: redislock info [OPTIONS] <KEY|--key <KEY>>\n"),
        "{output:?}"
    );
}

#[test]
fn a_reader_that_has_gone_is_no_failure() {
    let server = server();
    assert!(server.connect().run("LOCK.ACQUIRE k A 60000").int() > 0);
    let calls: [&[&str]; 6] = [
        &["list"],
        &["--json", "info", "k"],
        &["waiters", "k"],
        &["man"],
        &["completions", "bash"],
        &["--help"],
    ];
    for arguments in calls {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = redislock(&[&server]).args(arguments).stdout(writer).output().unwrap();
        assert_eq!((code(&output), text(&output.stderr).as_str()), (0, ""), "{arguments:?}");
    }
}

#[test]
fn a_command_runs_though_nobody_reads_the_events() {
    let server = server();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = exec(&[&server], &["--json"], "echo ran; exit 3").stderr(writer).output().unwrap();
    assert_eq!((code(&output), text(&output.stdout).as_str()), (3, "ran\n"));
}

#[test]
fn a_full_disk_is_a_failure() {
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let output = redislock(&[]).arg("man").stdout(full).output().unwrap();
    assert_eq!(code(&output), 70);
    assert!(text(&output.stderr).contains("standard output"), "{output:?}");
}

#[test]
fn short_options_do_as_the_long_ones() {
    let server = server();
    let run = |options: &str| {
        let mut program = Command::new(env!("CARGO_BIN_EXE_redislock"));
        program.args(["exec", "-k", "k", "-u", &server.url()]).args(options.split(' ')).stdin(Stdio::null());
        program.args(["--node-timeout", "5s", "sh", "-c", "exit 3"]).output().unwrap()
    };
    for options in ["-t 5s -w 20s -m 1m -g 1s", "-s -w forever", "-l 2 -o", "-n", "-j"] {
        assert_eq!(code(&run(options)), 3, "{options}");
    }
    assert!(server.connect().run("LOCK.ACQUIRE k other 60000").int() > 0);
    assert_eq!(code(&run("-n")), 75);
    assert_eq!(code(&run("-n -E 1")), 1);
}

#[test]
fn the_lock_is_held_under_the_given_owner() {
    let server = server();
    let options = ["--owner", "backup@web-1"];
    let output = exec(&[&server], &options, "echo $REDISLOCK_OWNER").output().unwrap();
    assert_eq!((code(&output), text(&output.stdout).as_str()), (0, "backup@web-1\n"));
    assert!(server.connect().run("LOCK.ACQUIRE k backup@web-1 60000").int() > 0);
    let output = exec(&[&server], &options, "echo ran").output().unwrap();
    assert_eq!((code(&output), text(&output.stdout).as_str()), (75, ""), "an owner is granted a lock once");
    assert_eq!(code(&exec(&[&server], &["--owner", ""], "true").output().unwrap()), 64);
}

#[test]
fn jobs_that_wait_for_each_other_are_told_when_each_has_one_owner() {
    let server = server();
    let job = |owner: &str, first: &str, second: &str| {
        let mut program = redislock(&[&server]);
        program.args(["exec", "--owner", owner, "--key", first, "--", "sh", "-c"]);
        let inner =
            "echo; read line; exec \"$0\" exec --owner \"$REDISLOCK_OWNER\" --key $1 --wait 1m -- true";
        program.args([inner, env!("CARGO_BIN_EXE_redislock"), second]).env("REDISLOCK_NODES", server.url());
        program.stdin(Stdio::piped()).spawn().unwrap()
    };
    let mut jobs = [job("A", "a", "b"), job("B", "b", "a")];
    wait_until("each has its first lock", || is_locked(&server, "a") && is_locked(&server, "b"));
    // Both go on.
    jobs.iter_mut().for_each(|job| drop(job.stdin.take()));
    let mut ends: Vec<_> = jobs.iter_mut().map(end).collect();
    ends.sort_unstable();
    assert_eq!(ends, [0, 75], "one is refused, so that the other goes on");
}

#[test]
fn the_manual_names_all_commands_options_statuses_and_variables() {
    let written = |arguments: &[&str]| text(&redislock(&[]).args(arguments).output().unwrap().stdout);
    let manual = written(&["man"]).replace("\\-", "-");
    let help = written(&["--help"]);
    let (_, commands) = help.split_once("Commands:\n").unwrap();
    let commands = commands.lines().map_while(|line| line.split_whitespace().next());
    let commands: Vec<_> = commands.filter(|command| *command != "help").collect();
    assert!(commands.len() > 5, "{help}");
    for command in commands {
        assert!(manual.contains(&format!("\n.SS \"redislock {command} ")), "{command}");
        let help = written(&["help", command]);
        let options = help.split_whitespace().filter(|word| word.starts_with("--") && *word != "--help");
        for option in options {
            let option = option.trim_end_matches(|end: char| !end.is_alphanumeric());
            assert!(manual.contains(option), "{option} of {command}");
        }
    }
    for named in ["64", "69", "70", "75", "76", "126", "127", "REDISLOCK_NODES", "REDISLOCK_FENCE"] {
        assert!(manual.contains(&format!("\n\\fB{named}\\fR\n")), "{named}");
    }
}

#[test]
fn the_tutorials_sell_a_lamp_under_a_lock() {
    let servers = servers(3);
    // The documents have servers at 6379, 6380 and 6381.
    let here = |word: &str| match word.strip_prefix("redis://127.0.0.1:638") {
        Some(number) => servers[1 + number.parse::<usize>().unwrap()].url(),
        None if word == "redis://127.0.0.1:6379" => servers[0].url(),
        None => word.to_owned(),
    };
    for tutorial in
        [include_str!("../../../../docs/tutorial.md"), include_str!("../../../../docs/tutorial.zh-CN.md")]
    {
        let blocks: Vec<_> =
            tutorial.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
        assert_eq!(blocks.len(), 2);
        for block in blocks {
            let call = block.split(' ').map(here).collect::<Vec<_>>().join(" ");
            assert_eq!(shell(&call, &servers[0]), (0, "sold\n".to_owned(), String::new()), "{call}");
        }
    }
}

/// The calls of the table in the README, with flock and with redislock.
fn calls() -> Vec<(String, String)> {
    let readme = include_str!("../../README.md");
    let rows = readme.lines().filter(|line| line.starts_with("| `flock "));
    let call = |cell: &str| cell.trim().trim_matches('`').to_owned();
    rows.map(|row| row.trim_matches('|').split_once('|').unwrap()).map(|(a, b)| (call(a), call(b))).collect()
}

#[test]
fn the_readme_takes_a_lock_in_one_process_and_releases_it_in_another() {
    let server = server();
    let mut blocks =
        include_str!("../../README.md").split("```sh\n").filter_map(|rest| rest.split("```").next());
    let block = blocks.find(|block| block.contains("redislock acquire")).unwrap();
    assert_eq!(shell(block, &server), (0, String::new(), String::new()));
    assert_eq!(server.info("lock_releases"), "1");
}

#[test]
fn the_calls_in_the_readme_do_the_same_as_those_of_flock() {
    let server = server();
    let calls = calls();
    assert!(calls.len() > 5);
    for (theirs, ours) in calls {
        let answer = shell(&ours, &server);
        assert_eq!(answer, (3, "done\n".to_owned(), String::new()), "{ours}");
        assert_eq!(answer, shell(&theirs, &server), "{theirs}");
    }
}

#[test]
fn every_subcommand_takes_its_key_as_an_option_too() {
    let server = server();
    succeeds("redislock acquire --key k --ttl 10m --owner anna", &server);
    let fence = server.info("lock_last_fence");

    assert!(succeeds("redislock info --key k", &server).contains("held by anna"));
    assert_eq!(succeeds("redislock waiters -k k", &server), "nobody waits\n");

    for wrong in ["info", "info k --key other", "break k --key other", "break --owner anna --fence 1"] {
        let (status, ..) = shell(&format!("redislock {wrong}"), &server);
        assert_eq!(status, 64, "{wrong}");
    }

    succeeds("redislock break --key other --owner anna --yes", &server);
    assert!(is_locked(&server, "k"));

    succeeds(&format!("redislock break --key k --owner anna --fence {fence}"), &server);
    assert!(!is_locked(&server, "k"));
}

#[test]
fn permits_count_against_the_limit_and_are_shown() {
    let server = server();
    let status = |options: &[&str]| code(&exec(&[&server], options, "true").output().unwrap());
    succeeds("redislock acquire --key k --ttl 10m --limit 10 --permits 6 --owner anna", &server);

    assert_eq!(status(&["-n", "--limit", "10", "--permits", "4"]), 0);
    assert_eq!(status(&["-n", "--limit", "10", "--permits", "5"]), 75);
    assert_eq!(status(&["--limit", "10", "--permits", "11"]), 64);
    assert_eq!(status(&["--limit", "10", "--permits", "0"]), 64);
    assert_eq!(status(&["--permits", "1"]), 64);

    let mut waiter =
        exec(&[&server], &["-w", "10m", "--limit", "10", "--permits", "5"], "true").spawn().unwrap();
    wait_until("it waits", || server.info("lock_waiters") == "1");

    assert!(succeeds("redislock info k", &server).contains("(1 holds, 6 permits)"));
    assert!(succeeds("redislock --json info k", &server).contains(r#""permits":6"#));
    assert!(succeeds("redislock waiters k", &server).contains("(shared, 5 permits)"));

    succeeds("redislock release k --owner anna", &server);
    assert_eq!(end(&mut waiter), 0);
}
