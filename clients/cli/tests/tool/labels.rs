//! `--label`, and how `info` and `top` show labels.

use serde_json::Value;

use crate::support::*;

#[test]
fn info_and_top_show_a_label_as_text() {
    let server = server();
    let run = |args: &[&str]| redislock(&[&server]).args(args).output().unwrap();
    let shown = r"Zoë's 夜间 run\u{1b}[2J\nfree";

    let acquired = run(&["acquire", "-k", "k", "--ttl", "10m", "--label", "Zoë's 夜间 run\x1b[2J\nfree"]);
    assert_eq!(code(&acquired), 0, "{acquired:?}");

    let info = text(&run(&["info", "k"]).stdout);
    assert!(info.ends_with(&format!("\n    label: {shown}\n")) && !info.contains('\x1b'), "{info}");

    let top = text(&run(&["top", "--once", "--interval", "100ms"]).stdout);
    assert!(top.contains(" LABEL ") && top.contains(&format!(" {shown} ")) && !top.contains('\x1b'), "{top}");

    let json: Value = serde_json::from_slice(&run(&["--json", "info", "k"]).stdout).unwrap();
    let holder = &json["answer"]["holders"][0];
    assert!(holder["label"] == shown && holder["host"].is_string() && holder["process"].is_u64(), "{json}");

    let owner = text(&acquired.stdout);
    assert_eq!(code(&run(&["release", "k", "--owner", owner.trim_end()])), 0);
    assert!(!is_locked(&server, "k"));
}

#[test]
fn the_command_gets_the_exact_owner_with_its_label() {
    let server = server();
    let inner = r#"redislock exec --owner "$REDISLOCK_OWNER" -k b -- redislock info b"#;

    let info = succeeds(&format!("redislock exec -k a --label 'für später' -- sh -c '{inner}'"), &server);

    assert!(info.ends_with("label: für später\n"), "{info}");
}

#[test]
fn a_label_that_cannot_be_used_is_refused() {
    let server = server();
    let status = |options: &[&str]| code(&exec(&[&server], options, "true").output().unwrap());

    assert_eq!(status(&["--label", &"x".repeat(257)]), 64);
    assert_eq!(status(&["--label", "why", "--owner", "who"]), 64);
    assert_eq!(server.info("lock_grants"), "0");

    assert_eq!(status(&["--label", &"x".repeat(256)]), 0);
}
