//! Password files as people write them. No message may show their content.

use redislock_testkit::{Server, Version};

use crate::support::*;

const SECRET: &str = "hunter2";
const HINT: &str = "the likely cause";

/// The locker and the doctor each open their own connections.
const SUBCOMMANDS: [&str; 3] = ["exec -n -k k true", "list", "doctor"];

/// The options that take a file with a secret. A key needs a certificate, for which any file will do here.
const SECRET_OPTIONS: [&str; 3] =
    ["--password-file", "--sentinel-password-file", "--cert password --key-file"];

/// Runs the program with this content in the file `password`, and returns its status and its messages.
#[track_caller]
fn run(content: &str, arguments: &str, server: &Server) -> (i32, String) {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("password"), format!("{content}\n")).unwrap();

    let (status, output, told) =
        shell(&format!("cd {}; redislock {arguments}", folder.path().display()), server);
    let messages = output + &told;
    assert!(!messages.contains(SECRET), "{messages}");

    (status, messages)
}

#[track_caller]
fn log_in(content: &str, subcommand: &str, server: &Server) -> (i32, String) {
    run(content, &format!("-u {} --password-file password {subcommand}", server.addr()), server)
}

#[test]
fn a_refused_password_with_quotes_or_a_stray_space_gets_a_hint() {
    let server = settings().requires_password(SECRET).start();
    assert_eq!(log_in(SECRET, "list", &server), (0, String::new()));

    for (content, cause) in [
        ("\"hunter2\"", "a quote"),
        ("'hunter2'", "a quote"),
        ("hunter2 ", "ends with a space"),
        (" hunter2", "begins with a space"),
        ("hunter2\t", "ends with a space or a tab"),
    ] {
        for subcommand in SUBCOMMANDS {
            let (status, messages) = log_in(content, subcommand, &server);

            assert_eq!(status, if subcommand == "doctor" { 69 } else { 64 }, "{messages}");
            assert!(messages.contains("WRONGPASS") && messages.contains(HINT), "{content:?}: {messages}");
            assert!(messages.contains(cause), "{content:?}: {messages}");
        }
    }
}

#[test]
fn blank_lines_around_a_password_are_left_out_but_a_second_line_of_text_is_refused() {
    let server = settings().requires_password(SECRET).start();

    for content in ["hunter2\n   ", "hunter2\r\n \t\r", "\n \nhunter2"] {
        assert_eq!(log_in(content, "list", &server), (0, String::new()), "{content:?}");
    }

    let (status, messages) = log_in("hunter2\n  x", "list", &server);
    assert!(status == 64 && messages.contains("one line of text"), "{status} {messages}");
}

#[test]
fn any_other_wrong_password_gets_no_hint() {
    let server = settings().requires_password(SECRET).start();

    for subcommand in SUBCOMMANDS {
        let (_, messages) = log_in("not hunter2", subcommand, &server);

        assert!(messages.contains("WRONGPASS") && !messages.contains(HINT), "{messages}");
    }
}

#[test]
fn quotes_and_spaces_can_belong_to_a_password() {
    let server = server();
    let password = "\"hunter2\" ";
    server.connect().cmd(&["CONFIG", "SET", "requirepass", password]).assert_ok();

    assert_eq!(log_in(password, "exec -n -k k true", &server), (0, String::new()));
}

#[test]
fn the_password_of_the_sentinels_gets_the_hint_too() {
    let primary = server();
    let sentinel = Server::builder(Version::first()).sentinel_of(&primary).requires_password(SECRET).start();
    let options =
        format!("-u redis-sentinel://{}/primary --sentinel-password-file password", sentinel.addr());
    assert_eq!(run(SECRET, &format!("{options} list"), &primary), (0, String::new()));

    for subcommand in SUBCOMMANDS {
        let (_, messages) = run("'hunter2'", &format!("{options} {subcommand}"), &primary);

        assert!(messages.contains("Sentinel") && messages.contains(HINT), "{messages}");
    }
}

#[test]
fn a_password_file_at_an_option_for_certificates_is_refused() {
    let server = server();

    for options in ["--cacert password", "--cert password --key-file password"] {
        let (status, messages) =
            run(SECRET, &format!("-u rediss://{} {options} list", server.addr()), &server);

        assert!(status == 64 && messages.contains("PEM"), "{status} {messages}");
    }
}

#[test]
fn a_secret_in_place_of_its_file_name_is_not_shown() {
    let server = server();

    for option in ["--password-file", "--sentinel-password-file", "--cert password --key-file"] {
        for secret in ["hunter2", "/hunter2", "hunter2/Xk3p", "/Xk3p/hunter2"] {
            let (status, messages) = run(secret, &format!("{option} \"$(cat password)\" list"), &server);
            assert!(status == 64 && messages.contains("not its content"), "{status} {messages}");
        }

        let (status, messages) = run(SECRET, &format!("{option} ./mistyped list"), &server);
        assert!(status == 64 && messages.contains("./mistyped"), "{status} {messages}");
    }
}

/// As with `/run/secrets/redis` in a container, if nothing is mounted there.
#[test]
fn a_path_is_shown_if_its_own_folder_is_missing_too() {
    let server = server();
    let folder = tempfile::tempdir().unwrap();
    let absolute = format!("{}/secrets/redis", folder.path().display());

    for option in SECRET_OPTIONS {
        for path in [absolute.as_str(), "./secrets/redis", "../no-secrets/redis"] {
            let (status, messages) = run(SECRET, &format!("{option} '{path}' list"), &server);

            assert_eq!(status, 64, "{messages}");
            assert!(messages.contains(&format!("{path}: No such file")), "{messages}");
        }
    }
}

#[test]
fn a_name_that_may_be_a_secret_is_not_shown_and_the_message_says_why() {
    let server = server();
    let names = ["secrets/hunter2", "/Xk3p/9+w/hunter2==", "//hunter2", "hunter2/", "a/Xk3p/hunter2"];

    for option in SECRET_OPTIONS {
        for name in names {
            let (status, _, told) =
                shell(&format!("mkdir a; touch password; redislock {option} {name} list"), &server);

            assert_eq!(status, 64, "{told}");
            assert!(!told.contains(SECRET), "{told}");
            assert!(told.contains("Check the path. It is not shown, because"), "{told}");
        }
    }
}

#[test]
fn a_file_name_that_is_not_shown_keeps_the_cause_of_its_error() {
    let server = server();

    // The usual cause is a folder that the user may not enter, but tests may run as root.
    let (status, messages) = run(SECRET, "--password-file password/hunter2 list", &server);

    assert!(status == 64 && messages.contains("Not a directory"), "{status} {messages}");
}

#[test]
fn a_password_is_not_shown_if_the_server_quotes_it() {
    let server =
        settings().config("rename-command", "HELLO GREET").config("rename-command", "AUTH LOGIN").start();
    assert!(format!("{:?}", server.connect().cmd(&["AUTH", SECRET])).contains(SECRET));

    for subcommand in SUBCOMMANDS {
        let (status, messages) = log_in(SECRET, subcommand, &server);

        assert!(status != 0, "{messages}");
        assert!(messages.contains("unknown command") || messages.contains("HELLO"), "{messages}");
    }
}
