//! What users of earlier releases have written: the examples of the README of 9dd6133, and the options and the JSON of
//! 6422243. Do not edit these tests. If one fails, the program has broken a promise.

use redislock_testkit::{Client, Server, cmd, until_blocked};
use serde_json::{Value, json};

use crate::support::*;

/// OWNER holds `orders:42`, and B waits for it as long as the connection lives.
fn busy(server: &Server) -> (i64, Client) {
    let mut client = server.connect();
    let fence = cmd!(client, "LOCK.ACQUIRE", "orders:42", "OWNER", 600_000).int();
    client.send(&["LOCK.ACQUIRE", "orders:42", "B", "600000", "WAIT", "0"]);
    until_blocked(server, 1);
    (fence, client)
}

#[test]
fn readme_of_9dd6133_runs_a_backup() {
    let server = server();
    for call in [
        "redislock exec --key backup -- ./backup.sh",
        "redislock exec -k backup -w forever ./backup.sh",
        "redislock exec -k backup -w 10s ./backup.sh",
        "redislock exec -k backup -n ./backup.sh",
        "redislock exec -k backup -n -E 0 ./backup.sh",
        "redislock exec -k backup -s ./backup.sh",
        "redislock exec -k backup -o ./backup.sh",
        "redislock exec -k backup --close ./backup.sh",
        "redislock exec -k backup sh -c './backup.sh && date'",
    ] {
        assert_eq!(shell(call, &server), (3, "done\n".into(), String::new()), "{call}");
    }
    assert_eq!([server.info("lock_grants"), server.info("lock_releases")], ["9", "9"]);
    assert!(cmd!(server.connect(), "LOCK.ACQUIRE", "backup", "other", 600_000, "SHARED").int() > 0);
    for (options, status) in [("-n", 75), ("-w 0", 75), ("-n -E 0", 0), ("-s", 3)] {
        assert_eq!(shell(&format!("redislock exec -k backup {options} ./backup.sh"), &server).0, status);
    }
}

#[test]
fn readme_of_9dd6133_shows_locks_and_takes_them_away() {
    let server = server();
    let _waiter = busy(&server);
    for (call, shown) in [
        ("redislock man", ".TH REDISLOCK 1"),
        ("redislock top --once", "HELD WAITING GRANT/s REFUSE/s HANDOFF/s RELEASE/s EXPIRE/s"),
        ("redislock top --once --json", r#""key":"orders:42""#),
        ("redislock info orders:42", "exclusive, 1 waiting\n  held by OWNER with fence "),
        ("redislock waiters orders:42", "B (exclusive) for "),
        ("redislock list 'orders:*'", "orders:42\n"),
        ("redislock list --owner OWNER", "orders:42\n"),
    ] {
        let output = succeeds(call, &server);
        assert!(output.contains(shown), "{call}: {output}");
    }
    let dir = tempfile::tempdir().unwrap();
    let terminal = Terminal::new(&server, dir.path());
    terminal.resize(80, 24);
    terminal.enter("redislock break --owner OWNER");
    terminal.wait_for("[y/N] ");
    terminal.enter("y");
    terminal.wait_for("1 locks revoked");
    terminal.enter("TERM=xterm redislock top; echo status $?");
    terminal.wait_to_show("GRANT/s");
    terminal.press("q");
    terminal.wait_for("status 0");
    assert!(succeeds("redislock break orders:42", &server).starts_with("Taken away from 1 holder."));
    assert!(!is_locked(&server, "orders:42"));
}

#[test]
fn readme_of_9dd6133_asks_the_doctor() {
    let server = settings().config("timeout", 300).start();
    let (status, output, _) = shell("redislock doctor", &server);
    let cli = format!("    redis-cli -h 127.0.0.1 -p {}", server.port());
    assert_eq!(status, 1);
    assert!(output.contains(&format!("redis://{}: timeout is 300 seconds\n", server.addr())), "{output}");
    assert!(output.contains(&format!("{cli} CONFIG SET timeout 0\n{cli} CONFIG REWRITE\n")), "{output}");
}

#[test]
fn options_and_events_of_6422243() {
    let server = server();
    for options in [
        "--ttl '1h 30m' --wait 0s --shared",
        "--wait forever --limit 2",
        "--key b --session --max-hold 1h --grace 0",
    ] {
        let command = "sh -c 'echo $REDISLOCK_OWNER $REDISLOCK_FENCE; exit 7'";
        let call = format!("redislock --node {} --json exec --key a {options} -- {command}", server.url());
        let (status, output, told) = shell(&call, &server);
        let events: Vec<Value> = told.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let [granted, released] = &events[..] else { panic!("{told}") };
        assert!(status == 7 && released["outcome"] == "Ok(Freed)", "{told}");
        for (event, name) in [(granted, "granted"), (released, "released")] {
            assert!(event["event"] == name && event["keys"][0] == "a", "{told}");
            assert_eq!(output, format!("{} {}\n", event["owner"].as_str().unwrap(), event["fence"]));
        }
    }
}

#[test]
fn answers_of_6422243() {
    let server = server();
    let (fence, _waiter) = busy(&server);
    let answer = |call: &str| {
        let line: Value =
            serde_json::from_str(&succeeds(&format!("redislock --json {call}"), &server)).unwrap();
        assert_eq!(line["node"], format!("redis://{}", server.addr()));
        line["answer"].clone()
    };
    let has = |seen: &Value, fields: Value| {
        for (name, value) in fields.as_object().unwrap() {
            assert_eq!(seen.get(name), Some(value), "{name} of {seen}");
        }
    };
    let (info, waiters) = (answer("info orders:42"), answer("waiters orders:42"));
    let holder = &info["holders"][0];
    has(&info, json!({ "mode": "exclusive", "limit": null, "waiters": 1 }));
    has(holder, json!({ "owner": "OWNER", "holds": 1, "fence": fence, "session": false }));
    has(&waiters[0], json!({ "owner": "B", "mode": "exclusive", "timeout_ms": null }));
    assert!(holder["ttl_ms"].is_u64() && holder["held_ms"].is_u64() && waiters[0]["waited_ms"].is_u64());
    assert_eq!(
        [answer("list"), answer("info free"), answer("break free")],
        [json!(["orders:42"]), json!(null), json!(0)]
    );
    assert_eq!(answer(&format!("break orders:42 --owner OWNER --fence {fence}")), 1);
}
