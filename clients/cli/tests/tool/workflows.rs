//! The README's pipeline with a shell for each step, as GitHub Actions runs it.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;

use redislock_testkit::{Server, until_waiting};
use tempfile::tempdir;

use crate::support::*;

/// The condition of the README's last step.
const ALWAYS_WITH_OWNER: &str = "always() && env.LOCK_OWNER";

/// One item of `steps`.
#[derive(Default)]
struct Step {
    condition: Option<String>,
    script: String,
}

/// Reads the README's YAML, whose steps have only the keys `if` and `run`.
fn readme_steps() -> Vec<Step> {
    let (_, rest) = README.split_once("```yaml\nsteps:\n").unwrap();
    let (items, _) = rest.split_once("```").unwrap();
    let mut steps = Vec::new();

    for item in items.split("  - ").skip(1) {
        let (keys, script) = item.split_once("run: ").unwrap();
        let condition = keys.trim().strip_prefix("if: ").map(str::to_owned);

        steps.push(Step { condition, script: script.trim_start_matches('|').to_owned() });
    }

    steps
}

/// What one job of a workflow has done.
#[derive(Debug, Default, PartialEq)]
struct Run {
    /// The exit status of each step that has run.
    statuses: Vec<i32>,
    output: String,
}

/// Runs the steps, with this text in `migrate.sh`. After a failure, only a step with a condition runs.
fn run_job(node: &str, migration: &str) -> Run {
    let folder = tempdir().unwrap();
    let variables_file = folder.path().join("variables");
    let programs = Path::new(env!("CARGO_BIN_EXE_redislock")).parent().unwrap();

    let bash = |script: &str| {
        let variables = fs::read_to_string(&variables_file).unwrap_or_default();
        let mut bash = Command::new("bash");

        bash.args(["-e", "-c", script]).current_dir(&folder);
        bash.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
        bash.env("REDISLOCK_NODES", node).env("GITHUB_ENV", &variables_file);
        bash.envs(variables.lines().filter_map(|line| line.split_once('=')));
        bash.output().unwrap()
    };

    // A shell writes the scripts: a file that this process has open for writing can't be run.
    bash(&format!("echo '{migration}' >migrate.sh; echo 'redislock list' >deploy.sh; chmod +x *.sh"));

    let mut run = Run::default();
    for step in readme_steps() {
        let is_due = match step.condition.as_deref() {
            None => run.statuses.iter().all(|status| *status == 0),
            Some(ALWAYS_WITH_OWNER) => bash(r#"test -n "$LOCK_OWNER""#).status.success(),
            Some(other) => panic!("this test does not know the condition {other}"),
        };

        if is_due {
            let output = bash(&step.script);
            run.statuses.push(code(&output));
            run.output.push_str(&text(&output.stdout));
        }
    }

    run
}

fn is_free(server: &Server) -> bool {
    !is_locked(server, "lock:deploy")
}

#[test]
fn the_lock_is_held_in_each_step_and_released_in_the_last() {
    let server = server();

    let run = run_job(&server.url(), "redislock list");

    assert_eq!(run, Run { statuses: vec![0; 5], output: "lock:deploy\nlock:deploy\n".to_owned() });
    assert!(is_free(&server));
}

#[test]
fn the_lock_is_released_after_a_failed_step() {
    let server = server();

    assert_eq!(run_job(&server.url(), "exit 3").statuses, [0, 3, 0]);

    assert!(is_free(&server));
}

#[test]
fn a_lost_lock_stops_the_job_before_the_deployment() {
    let server = server();

    let run = run_job(&server.url(), "redislock break lock:deploy >/dev/null");

    assert_eq!(run, Run { statuses: vec![0, 0, 76, 76], output: String::new() });
}

#[test]
fn a_job_that_has_not_got_the_lock_runs_no_further_step() {
    let server = server();
    server.connect().run("SET lock:deploy data").assert_ok();

    assert_eq!(run_job(&server.url(), "true").statuses, [64]);
}

#[test]
fn the_jobs_of_a_matrix_take_turns() {
    let server = server();
    server.connect().run("LOCK.ACQUIRE lock:deploy earlier 600000").int();

    thread::scope(|scope| {
        let jobs = [(); 2].map(|()| scope.spawn(|| run_job(&server.url(), "true")));

        until_waiting(&server, "lock:deploy", 2);
        server.connect().run("LOCK.RELEASE lock:deploy earlier").int();

        for job in jobs {
            assert_eq!(job.join().unwrap().statuses, [0; 5]);
        }
    });

    assert_eq!(server.info("lock_handoffs"), "2");
    assert!(is_free(&server));
}
