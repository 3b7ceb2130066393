//! An error quotes its argument, but neither the password of a URL nor a control character.

use crate::support::*;

#[test]
fn no_error_shows_the_password_of_a_url() {
    let server = server();
    let login = format!("redis://user:hunter2@{}", server.addr());
    let query = format!("redis://{}?password=hunter2", server.addr());

    for url in [login, query] {
        for (call, status) in [
            ("doctor URL", 64),
            ("URL doctor", 64),
            ("--json doctor --ttl URL", 64),
            ("doctor --probe=URL", 64),
            ("doctor --url=URL", 64),
            ("info --url=URL", 64),
            ("doctor --cacert URL", 64),
            ("completions URL", 64),
            ("exec -k k -E URL true", 64),
            ("exec -k k URL true", 127),
        ] {
            let call = call.replace("URL", &format!("'{url}'"));
            let (found, output, told) = shell(&format!("redislock {call}"), &server);

            assert_eq!(found, status, "{call}: {told}");
            assert!(!output.contains("hunter2") && !told.contains("hunter2"), "{call}: {told}");
        }
    }
}

#[test]
fn the_error_for_a_comma_in_a_login_shows_no_part_of_the_password() {
    let server = server();

    for password in ["hunter2,hunter2", "hunter2?a,hunter2"] {
        let nodes = format!("redis://user:{password}@{}", server.addr());
        let (status, _, told) =
            shell(&format!("export REDISLOCK_NODES='{nodes}'; redislock doctor"), &server);

        assert!(status == 64 && !told.contains("hunter2"), "{status} {told}");
    }
}

#[test]
fn a_wrong_argument_is_quoted_with_escapes() {
    for (argument, shown) in [("plain", "'plain'"), ("a\x1b[2J\r", r"'a\u{1b}[2J\r'")] {
        let output = redislock(&[]).args(["man", argument]).output().unwrap();

        assert!(code(&output) == 64 && text(&output.stderr).contains(shown), "{output:?}");
    }
}
