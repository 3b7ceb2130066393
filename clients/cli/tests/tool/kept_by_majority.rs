//! `exec --hold-at-least` over Redlock.

use std::path::Path;
use std::process::{Child, Output};

use redislock_testkit::Server;

use crate::support::*;

/// Starts a job that runs until [`finish`], and then exits with 3.
fn start_job(servers: &[Server], ttl: &str, dir: &Path) -> Child {
    let mut command = redislock(&[]);
    for server in servers {
        command.args(["--node", &server.url()]);
    }

    let script = "echo 1 >started; until [ -e end ]; do sleep 0.02; done; exit 3";
    command.args(["--node-timeout", "2s", "exec", "-k", "k", "-t", ttl, "--hold-at-least", "10m"]);
    let job = command.args(["--", "sh", "-c", script]).current_dir(dir).spawn().unwrap();

    number_in(dir, "started");
    job
}

fn finish(job: Child, dir: &Path) -> Output {
    std::fs::write(dir.join("end"), "").unwrap();
    job.wait_with_output().unwrap()
}

fn commands_run(server: &Server, command: &str) -> u64 {
    let statistics = server.connect().run("INFO commandstats").text().to_lowercase();
    let calls = statistics.split_once(&format!("cmdstat_{command}:calls="));

    calls.map_or(0, |(_, rest)| rest.split(',').next().unwrap().parse().unwrap())
}

/// The lease of 10 s outlasts the retries of one renewal, but not those of two. That of 4 s outlasts neither.
#[test]
fn an_outage_at_the_end_of_the_job_gives_a_warning_and_the_status_of_the_job() {
    std::thread::scope(|scope| {
        for (nodes, ttl) in [(3, "10s"), (3, "4s"), (1, "4s")] {
            scope.spawn(move || {
                let servers = servers(nodes);
                let dir = tempfile::tempdir().unwrap();
                let job = start_job(&servers, ttl, dir.path());

                for server in &servers[nodes / 2..] {
                    server.kill9();
                }
                let output = finish(job, dir.path());

                assert_eq!(code(&output), 3, "{nodes} nodes, {ttl}: {output:?}");
                assert!(text(&output.stderr).contains("--hold-at-least"), "{output:?}");
            });
        }
    });
}

#[test]
fn a_lock_that_was_broken_during_the_job_is_still_reported_as_lost() {
    let servers = servers(3);
    let dir = tempfile::tempdir().unwrap();
    let job = start_job(&servers, "1m", dir.path());
    wait_until("all nodes have granted", || servers.iter().all(|server| is_locked(server, "k")));

    for server in &servers {
        server.connect().run("LOCK.BREAK k").int();
    }

    assert_eq!(code(&finish(job, dir.path())), 76);
}

#[test]
fn the_lease_reaches_all_healthy_nodes_although_one_hangs_and_one_had_a_rival() {
    for rival_outlasts_job in [false, true] {
        let servers = servers(5);
        let (hung, contested) = (&servers[0], &servers[1]);
        hung.stop_signal();
        contested.connect().run("LOCK.ACQUIRE k rival 60000").int();

        let dir = tempfile::tempdir().unwrap();
        let job = start_job(&servers, "1m", dir.path());
        wait_until("the node has refused the job", || commands_run(contested, "lock.acquire") >= 2);

        if rival_outlasts_job {
            std::fs::write(dir.path().join("end"), "").unwrap();
            wait_until("the node has refused it again", || commands_run(contested, "lock.acquire") >= 3);
        }
        contested.connect().run("LOCK.RELEASE k rival").int();
        let output = finish(job, dir.path());

        assert_eq!(code(&output), 3, "{output:?}");
        for server in &servers[1..] {
            let ttl = server.connect().run("PTTL k").int();
            assert!(ttl > 60_000, "{} has a lease of {ttl} ms", server.url());
        }
    }
}
