//! No text from a server can send commands to the user's terminal.

use redislock_testkit::{Client, Server, cmd, send};

use crate::support::steps::*;
use crate::support::*;

/// It clears the screen twice: with ESC, and with the single character that JSON does not escape by itself.
const USER: &str = "a\x1b[2J\u{9b}2J";
const ESCAPED_USER: &str = r"a\u{1b}[2J\u{9b}2J";

fn log_in(server: &Server, user: &str) -> Client {
    let mut client = server.connect();

    cmd!(client, "ACL", "SETUSER", user, "on", ">secret", "~*", "+@all").assert_ok();
    cmd!(client, "AUTH", user, "secret").assert_ok();
    client
}

/// Lets this user hold `k`, wait for it, and appear in LOCK.LOG. Returns the connections.
fn use_locks(server: &Server, user: &str) -> [Client; 2] {
    let [mut holder, mut waiter] = [(); 2].map(|()| log_in(server, user));

    cmd!(holder, "LOCK.ACQUIRE", "k", "job", 600_000).int();
    cmd!(holder, "LOCK.ACQUIRE", "broken", "job", 600_000).int();
    cmd!(holder, "LOCK.BREAK", "broken").int();

    send!(waiter, "LOCK.ACQUIRE", "k", "next", 600_000, "WAIT", 0);
    wait_until("the request is queued", || server.info("lock_waiters") == "1");

    [holder, waiter]
}

/// Returns all that a call prints, after asserting that it has no control character but line breaks.
#[track_caller]
fn harmless_output(nodes: &str, call: &str) -> String {
    let output = step(nodes, call).output().unwrap();
    let shown = text(&output.stdout) + &text(&output.stderr);

    assert!(!shown.replace('\n', "").contains(char::is_control), "{call}: {shown:?}");
    shown
}

#[test]
fn the_name_of_a_user_is_escaped_only_if_it_is_not_printable() {
    for (user, expected) in [(USER, ESCAPED_USER), (r"corp\zoë", r"corp\zoë")] {
        let server = server();
        let _connections = use_locks(&server, user);

        for call in ["info k", "waiters k", "top --once --interval 100ms --node-timeout 20s"] {
            let shown = harmless_output(&server.url(), call);
            assert!(shown.contains(&format!("({expected})")), "{call}: {shown}");

            let json = harmless_output(&server.url(), &format!("--json {call}"));
            assert!(json.contains(&expected.replace('\\', r"\\")), "{call}: {json}");
        }
    }
}

#[test]
fn an_error_that_quotes_a_name_is_escaped() {
    let server = server();
    cmd!(server.connect(), "ACL", "SETUSER", USER, "on", ">secret", "+ping").assert_ok();
    let url = format!("redis://a%1B%5B2J%C2%9B2J:secret@{}", server.addr());

    // Older servers don't name the user.
    let is_quoted = server.version().release() >= (7, 2);

    for call in ["info k", "list", "exec -k k true", RENEW, "top --once --interval 100ms", "doctor"] {
        let call = format!("--node-timeout 20s {call}");

        let shown = harmless_output(&url, &call);
        assert!(!is_quoted || shown.contains(ESCAPED_USER), "{call}: {shown}");

        harmless_output(&url, &format!("--json {call}"));
    }
}
