//! The command line, errors when writing output, and the examples in the documentation.

use std::fs::File;
use std::process::Stdio;

use crate::support::*;

const TUTORIALS: [&str; 2] =
    [include_str!("../../../../docs/tutorial.md"), include_str!("../../../../docs/tutorial.zh-CN.md")];

#[test]
fn an_invalid_command_line_exits_with_64() {
    for arguments in [
        "",
        "lock",
        "exec -- true",
        "exec -k k",
        "exec -k k --ttl 30 true",
        "exec -k k --limit 0 true",
        "exec -k k -n -w 1s true",
        "break k --fence 1",
    ] {
        let output = redislock(&[]).args(arguments.split_whitespace()).output().unwrap();

        assert_eq!((code(&output), text(&output.stdout).as_str()), (64, ""), "{arguments}");
        assert!(!output.stderr.is_empty(), "{arguments}");
    }
}

#[test]
fn help_and_version_exit_with_0() {
    for arguments in ["--help", "exec -h", "help exec", "--version"] {
        let output = redislock(&[]).args(arguments.split(' ')).output().unwrap();

        assert_eq!((code(&output), text(&output.stderr).as_str()), (0, ""), "{arguments}");
    }
}

#[test]
fn the_usage_line_omits_a_node_that_comes_from_the_environment() {
    let output = redislock(&[]).env("REDISLOCK_NODES", "redis://a").arg("info").output().unwrap();

    let stderr = text(&output.stderr);
    assert!(stderr.contains("Usage: redislock info [OPTIONS] <KEY|--key <KEY>>\n"), "{output:?}");
}

#[test]
fn a_broken_pipe_on_stdout_is_not_an_error() {
    let server = server();
    assert!(server.connect().run("LOCK.ACQUIRE k A 60000").int() > 0);

    for arguments in ["list", "--json info k", "waiters k", "man", "completions bash", "--help"] {
        let output = redislock(&[&server]).args(arguments.split(' ')).stdout(broken_pipe()).output().unwrap();

        assert_eq!((code(&output), text(&output.stderr).as_str()), (0, ""), "{arguments}");
    }
}

#[test]
fn exec_runs_the_command_despite_a_broken_pipe_on_stderr() {
    let server = server();

    let output = exec(&[&server], &["--json"], "echo ran; exit 3").stderr(broken_pipe()).output().unwrap();

    assert_eq!((code(&output), text(&output.stdout).as_str()), (3, "ran\n"));
}

#[test]
fn writing_to_a_full_disk_exits_with_70() {
    let full_disk = File::options().write(true).open("/dev/full").unwrap();

    let output = redislock(&[]).arg("man").stdout(full_disk).output().unwrap();

    assert_eq!(code(&output), 70);
    assert!(text(&output.stderr).contains("standard output"), "{output:?}");
}

#[test]
fn exec_accepts_short_options() {
    let server = server();
    let status_with = |options: &str| {
        let mut program = redislock(&[]);
        program.args(["exec", "-k", "k", "-u", &server.url()]).args(options.split(' '));
        program.args(["--node-timeout", "5s", "sh", "-c", "exit 3"]);
        code(&program.output().unwrap())
    };

    for options in ["-t 5s -w 20s -m 1m -g 1s", "-s -w forever", "-l 2 -o", "-n", "-j"] {
        assert_eq!(status_with(options), 3, "{options}");
    }

    assert!(server.connect().run("LOCK.ACQUIRE k other 60000").int() > 0);
    assert_eq!(status_with("-n"), 75);
    assert_eq!(status_with("-n -E 1"), 1);
}

#[test]
fn the_lock_is_held_under_the_given_owner() {
    let server = server();

    let output = exec(&[&server], &["--owner", "backup@web-1"], "echo $REDISLOCK_OWNER").output().unwrap();
    assert_eq!((code(&output), text(&output.stdout).as_str()), (0, "backup@web-1\n"));

    assert!(server.connect().run("LOCK.ACQUIRE k backup@web-1 60000").int() > 0);

    let output = exec(&[&server], &["--owner", "backup@web-1"], "echo ran").output().unwrap();
    assert_eq!((code(&output), text(&output.stdout).as_str()), (75, ""), "exec is not reentrant");
}

#[test]
fn an_empty_owner_exits_with_64() {
    let server = server();

    let output = exec(&[&server], &["--owner", ""], "true").output().unwrap();

    assert_eq!(code(&output), 64);
}

#[test]
fn a_deadlock_of_nested_jobs_is_detected_if_each_job_uses_one_owner() {
    let server = server();
    let script = r#"echo; read line; exec "$0" exec --owner "$REDISLOCK_OWNER" --key $1 --wait 1m -- true"#;
    let start_job = |owner: &str, first_key: &str, second_key: &str| {
        let mut program = redislock(&[&server]);
        program.args(["exec", "--owner", owner, "--key", first_key, "--"]);
        program.args(["sh", "-c", script, env!("CARGO_BIN_EXE_redislock"), second_key]);
        program.env("REDISLOCK_NODES", server.url()).stdin(Stdio::piped()).spawn().unwrap()
    };

    let mut jobs = [start_job("A", "a", "b"), start_job("B", "b", "a")];
    wait_until("each job holds its first lock", || is_locked(&server, "a") && is_locked(&server, "b"));

    // At the end of its input, each job requests its second lock.
    for job in &mut jobs {
        drop(job.stdin.take());
    }

    let mut statuses = jobs.each_mut().map(end);
    statuses.sort_unstable();
    assert_eq!(statuses, [0, 75], "one job is refused, so that the other can finish");
}

#[test]
fn the_man_page_lists_all_subcommands_options_statuses_and_variables() {
    let stdout_of = |arguments: &[&str]| text(&redislock(&[]).args(arguments).output().unwrap().stdout);
    let man_page = stdout_of(&["man"]).replace("\\-", "-");
    let help = stdout_of(&["--help"]);

    let (_, section) = help.split_once("Commands:\n").unwrap();
    let first_words = section.lines().map_while(|line| line.split_whitespace().next());
    let subcommands: Vec<_> = first_words.filter(|word| *word != "help").collect();
    assert!(subcommands.len() > 5, "{help}");

    for subcommand in subcommands {
        assert!(man_page.contains(&format!("\n.SS \"redislock {subcommand} ")), "{subcommand}");

        let help = stdout_of(&["help", subcommand]);
        for word in help.split_whitespace().filter(|word| word.starts_with("--") && *word != "--help") {
            let option = word.trim_end_matches(|last: char| !last.is_alphanumeric());
            assert!(man_page.contains(option), "{option} of {subcommand}");
        }
    }

    for entry in ["64", "69", "70", "75", "76", "126", "127", "REDISLOCK_NODES", "REDISLOCK_FENCE"] {
        assert!(man_page.contains(&format!("\n\\fB{entry}\\fR\n")), "{entry}");
    }
}

#[test]
fn the_shell_examples_of_the_tutorials_work() {
    let servers = servers(3);

    // The tutorials use the ports 6379, 6380 and 6381.
    let replace_url = |word: &str| match word.strip_prefix("redis://127.0.0.1:") {
        Some(port) => servers[port.parse::<usize>().unwrap() - 6379].url(),
        None => word.to_owned(),
    };

    for tutorial in TUTORIALS {
        let examples = shell_blocks(tutorial);
        assert_eq!(examples.len(), 2);

        for example in examples {
            let call = example.split(' ').map(replace_url).collect::<Vec<_>>().join(" ");

            assert_eq!(succeeds(&call, &servers[0]), "sold\n", "{call}");
        }
    }
}

#[test]
fn the_readme_equivalents_of_flock_calls_behave_like_flock() {
    let server = server();
    let rows: Vec<_> = README.lines().filter(|line| line.starts_with("| `flock ")).collect();
    assert!(rows.len() > 5);

    for row in rows {
        let (left, right) = row.trim_matches('|').split_once('|').unwrap();
        let [flock_call, redislock_call] = [left, right].map(|cell| cell.trim().trim_matches('`'));

        let result = shell(redislock_call, &server);

        assert_eq!(result, (3, "done\n".to_owned(), String::new()), "{redislock_call}");
        assert_eq!(result, shell(flock_call, &server), "{flock_call}");
    }
}

#[test]
fn every_subcommand_takes_its_key_as_an_option_too() {
    let server = server();
    succeeds("redislock acquire --key k --ttl 10m --owner anna", &server);
    let token = server.info("lock_last_fence");

    assert!(succeeds("redislock info --key k", &server).contains("held by anna"));
    assert_eq!(succeeds("redislock waiters -k k", &server), "nobody waits\n");

    for invalid in ["info", "info k --key other", "break k --key other", "break --owner anna --fence 1"] {
        let (status, ..) = shell(&format!("redislock {invalid}"), &server);
        assert_eq!(status, 64, "{invalid}");
    }

    succeeds("redislock break --key other --owner anna --yes", &server);
    assert!(is_locked(&server, "k"));

    succeeds(&format!("redislock break --key k --owner anna --fence {token}"), &server);
    assert!(!is_locked(&server, "k"));
}

#[test]
fn permits_count_against_the_limit_and_are_shown() {
    let server = server();
    let status_with = |options: &[&str]| code(&exec(&[&server], options, "true").output().unwrap());
    succeeds("redislock acquire --key k --ttl 10m --limit 10 --permits 6 --owner anna", &server);

    assert_eq!(status_with(&["-n", "--limit", "10", "--permits", "4"]), 0);
    assert_eq!(status_with(&["-n", "--limit", "10", "--permits", "5"]), 75);

    assert_eq!(status_with(&["--limit", "10", "--permits", "11"]), 64);
    assert_eq!(status_with(&["--limit", "10", "--permits", "0"]), 64);
    assert_eq!(status_with(&["--permits", "1"]), 64);

    let mut waiter =
        exec(&[&server], &["-w", "10m", "--limit", "10", "--permits", "5"], "true").spawn().unwrap();
    wait_until("the request is queued", || server.info("lock_waiters") == "1");

    assert!(succeeds("redislock info k", &server).contains("(1 holds, 6 permits)"));
    assert!(succeeds("redislock --json info k", &server).contains(r#""permits":6"#));
    assert!(succeeds("redislock waiters k", &server).contains("(shared, 5 permits)"));

    succeeds("redislock release k --owner anna", &server);
    assert_eq!(end(&mut waiter), 0);
}
