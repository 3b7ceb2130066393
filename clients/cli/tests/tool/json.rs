//! What scripts read from `--json`, and pass on to other subcommands.

use std::collections::BTreeSet;

use redislock_testkit::{Server, cmd, until_blocked};
use serde_json::{Value, json};

use crate::support::*;

const PRINTABLE: [&str; 5] = [r"App\Jobs\Import", r"jobs\nightly", "O'Brien", "a \"b\"", "订单"];

/// Names that are not plain text, and printable ones that look like their escapes.
const LOOKALIKES: [&[u8]; 6] = [b"a\nb", br"a\nb", b"\xff\x00", br"\xff\x00", b"a\x1b", br"a\u{1b}"];

/// Returns the status, and all lines of standard error and standard output. Each must be JSON.
#[track_caller]
fn run(server: &Server, arguments: &[&str]) -> (i32, Vec<Value>) {
    let output = redislock(&[server]).arg("--json").args(arguments).output().unwrap();
    let lines = text(&output.stderr) + &text(&output.stdout);

    (code(&output), lines.lines().map(|line| serde_json::from_str(line).expect(line)).collect())
}

#[track_caller]
fn answer(server: &Server, arguments: &[&str]) -> Value {
    let (status, lines) = run(server, arguments);
    assert_eq!((status, lines.len()), (0, 1), "{lines:?}");

    assert_eq!(lines[0]["node"], format!("redis://{}", server.addr()));
    lines[0]["answer"].clone()
}

#[track_caller]
fn assert_has(seen: &Value, fields: &Value) {
    for (name, value) in fields.as_object().unwrap() {
        assert_eq!(seen.get(name), Some(value), "{name} of {seen}");
    }
}

#[test]
fn printable_names_are_as_they_are() {
    let server = server();

    for name in PRINTABLE {
        let names = json!({ "keys": [name], "owner": name });

        let (_, events) = run(&server, &["exec", "-k", name, "--owner", name, "true"]);
        assert_eq!(events.len(), 2);
        events.iter().for_each(|event| assert_has(event, &names));

        let (_, grant) = run(&server, &["acquire", "-k", name, "--owner", name, "--ttl", "10m"]);
        assert_has(&grant[0], &names);

        assert_eq!(answer(&server, &["list"]), json!([name]));
        assert_eq!(succeeds("redislock list", &server), format!("{name}\n"));
        assert_eq!(answer(&server, &["info", name])["holders"][0]["owner"], name);

        let top = succeeds("redislock --json top --once --interval 10ms", &server);
        let held = format!(r#""key":{}"#, json!(name));
        assert!(top.contains(&held) && top.contains(&format!(r#""owner":{}"#, json!(name))), "{top}");

        assert_eq!(run(&server, &["release", name, "--owner", name]).0, 0);
    }
}

#[test]
fn every_listed_name_leads_to_its_own_lock() {
    let server = server();
    for name in LOOKALIKES.into_iter().chain(PRINTABLE.map(str::as_bytes)) {
        cmd!(server.connect(), "LOCK.ACQUIRE", name, name, 600_000).int();
    }

    let listed: BTreeSet<String> = serde_json::from_value(answer(&server, &["list"])).unwrap();
    assert_eq!(listed.len(), LOOKALIKES.len() + PRINTABLE.len());

    for name in &listed {
        assert_eq!(run(&server, &["exec", "-n", "-k", name, "true"]).0, 75, "{name}");
        assert_eq!(answer(&server, &["info", name])["holders"][0]["owner"], **name);
        assert_eq!(answer(&server, &["list", "--owner", name]), json!([name]));
    }

    for name in &listed {
        assert_eq!(run(&server, &["renew", name, "--owner", name, "--ttl", "1h"]).0, 0, "{name}");
        assert_eq!(run(&server, &["release", name, "--owner", name]).0, 0, "{name}");
    }
    assert_eq!(server.connect().run("DBSIZE").int(), 0);
}

#[test]
fn all_lines_of_break_are_json() {
    let server = server();
    let fence = server.connect().run("LOCK.ACQUIRE k job 600000").int();

    let (status, events) = run(&server, &["break", "--owner", "job"]);
    assert_eq!(status, 64, "there is no terminal");
    assert_has(&events[0], &json!({ "event": "found", "key": "k", "fence": fence, "waits": false }));
    assert_has(&events[1], &json!({ "event": "error", "code": 64 }));

    let folder = tempfile::tempdir().unwrap();
    let terminal = Terminal::new(&server, folder.path());
    terminal.enter("redislock --json break --owner job");
    terminal.wait_for(r#"{"event":"question","message":"Take all of this away from job? [y/N]"}"#);
    terminal.enter("y");
    terminal.wait_for(r#""revoked":1"#);
}

#[test]
fn answers_have_the_fields_that_scripts_rely_on() {
    let server = server();
    let mut client = server.connect();
    let fence = client.run("LOCK.ACQUIRE k A 600000").int();
    client.send(&["LOCK.ACQUIRE", "k", "B", "600000", "WAIT", "0"]);
    until_blocked(&server, 1);

    let info = answer(&server, &["info", "k"]);
    let holder = &info["holders"][0];
    assert_has(&info, &json!({ "mode": "exclusive", "limit": null, "waiters": 1 }));
    assert_has(holder, &json!({ "owner": "A", "holds": 1, "fence": fence, "session": false }));
    assert!(holder["ttl_ms"].is_u64() && holder["held_ms"].is_u64());

    let waiter = &answer(&server, &["waiters", "k"])[0];
    assert_has(waiter, &json!({ "owner": "B", "mode": "exclusive", "timeout_ms": null }));
    assert!(waiter["waited_ms"].is_u64());

    assert_eq!(answer(&server, &["info", "free"]), json!(null));
    assert_eq!(answer(&server, &["break", "free"]), 0);
    assert_eq!(answer(&server, &["break", "k", "--owner", "A", "--fence", &fence.to_string()]), 1);
}

#[test]
fn the_events_of_exec_name_the_grant_that_the_command_has() {
    let server = server();
    let call =
        "redislock --json exec -k a -k b --ttl '1h 30m' sh -c 'echo $REDISLOCK_OWNER $REDISLOCK_FENCE'";

    let (_, output, told) = shell(call, &server);

    let events: Vec<Value> = told.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(events.len(), 2, "{told}");

    for (event, name) in events.iter().zip(["granted", "released"]) {
        assert_has(event, &json!({ "event": name, "keys": ["a", "b"] }));
        assert_eq!(output, format!("{} {}\n", event["owner"].as_str().unwrap(), event["fence"]));
    }
}
