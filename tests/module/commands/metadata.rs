//! How the commands describe themselves to clients: COMMAND INFO, LIST, DOCS and GETKEYS, ACL CAT and LOCK.HELP.

use redislock_testkit::{Client, Reply, Server, cmd, on_every_server};

/// A command's name, arity, flags, position of the first key, and ACL categories other than `@lock`.
type Command = (&'static str, i64, &'static [&'static str], i64, &'static [&'static str]);

const COMMANDS: [Command; 21] = [
    ("lock.acquire", -4, &["write", "denyoom"], 1, &["@write"]),
    ("lock.reenter", -4, &["write", "denyoom"], 1, &["@write"]),
    ("lock.renew", -4, &["write", "fast"], 1, &["@write", "@fast"]),
    ("lock.release", -3, &["write", "fast"], 1, &["@write", "@fast"]),
    ("lock.downgrade", 3, &["write", "fast"], 1, &["@write", "@fast"]),
    ("lock.macquire", -5, &["write", "denyoom", "movablekeys"], 2, &["@write"]),
    ("lock.mrenew", -5, &["write", "fast", "movablekeys"], 2, &["@write", "@fast"]),
    ("lock.mrelease", -4, &["write", "fast", "movablekeys"], 2, &["@write", "@fast"]),
    ("lock.next", -3, &["noscript"], 0, &["@write"]),
    ("lock.guard", -4, &["write", "movablekeys"], 1, &["@write"]),
    ("lock.fence", 4, &["write", "fast"], 1, &["@write", "@fast"]),
    ("lock.info", 2, &["readonly"], 1, &["@read"]),
    ("lock.waiters", -2, &["readonly"], 1, &["@read"]),
    ("lock.busy", -1, &["readonly", "admin"], 0, &["@admin", "@dangerous"]),
    ("lock.log", -1, &["readonly", "admin"], 0, &["@admin", "@dangerous"]),
    ("lock.break", -2, &["write"], 1, &["@write", "@dangerous"]),
    ("lock.quarantine", 2, &["admin", "noscript"], 0, &["@write", "@admin", "@dangerous"]),
    ("lock.spare", 1, &["admin", "noscript"], 0, &["@write", "@admin", "@dangerous"]),
    ("lock.help", 1, &["fast"], 0, &["@fast"]),
    ("lock.apply", 3, &["write", "fast"], 1, &["@write", "@fast"]),
    ("lock.nosync", 3, &["fast", "no_auth"], 0, &["@fast"]),
];

/// The names in [`COMMANDS`], sorted.
fn command_names() -> Vec<&'static str> {
    let mut names = COMMANDS.map(|(name, ..)| name).to_vec();
    names.sort();

    names
}

/// The elements of a set or array, sorted and in lower case.
fn sorted_names(reply: &Reply) -> Vec<String> {
    let mut names: Vec<_> = reply.texts().into_iter().map(str::to_lowercase).collect();
    names.sort();

    names
}

// Positions in the result of `command_info`.
const NAME: usize = 0;
const ARITY: usize = 1;
const FLAGS: usize = 2;
const FIRST_KEY: usize = 3;
const CATEGORIES: usize = 6;
const KEY_SPECS: usize = 8;

fn command_info(client: &mut Client, name: &str) -> Vec<Reply> {
    cmd!(client, "COMMAND", "INFO", name).array()[0].array().to_vec()
}

#[test]
fn command_info_has_the_name_arity_and_flags() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        for (name, arity, expected_flags, ..) in COMMANDS {
            let info = command_info(&mut client, name);
            let flags = sorted_names(&info[FLAGS]);
            let has_flag = |flag: &str| flags.iter().any(|listed| listed == flag);

            assert_eq!(info[NAME].text().to_lowercase(), name);

            // On Redis 6.2, a module can't declare an arity, and checks it itself.
            assert_eq!(info[ARITY].int(), if version.is_redis_6() { -1 } else { arity }, "{name}");

            // If the server does not ask for the inner command's keys, it knows only the lock's key.
            let has_fixed_key = name == "lock.guard" && !version.knows_guarded_keys();
            for &flag in expected_flags {
                let is_optional = has_fixed_key && flag == "movablekeys";
                assert!(has_flag(flag) || is_optional, "{name} lacks the flag {flag}: {flags:?}");
            }

            for flag in ["denyoom", "readonly", "write", "fast", "movablekeys", "admin", "noscript"] {
                assert!(expected_flags.contains(&flag) || !has_flag(flag), "{name} has the flag {flag}");
            }
        }
    });
}

#[test]
fn command_info_has_the_first_key_and_its_access_flags() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        for (name, _, _, first_key, _) in COMMANDS {
            let info = command_info(&mut client, name);

            // For a command with `numkeys`, newer servers report no position, and clients use COMMAND GETKEYS.
            let needs_getkeys = first_key == 2 && !version.is_redis_6() && version.knows_guarded_keys();
            assert_eq!(info[FIRST_KEY].int(), if needs_getkeys { 0 } else { first_key }, "{name}");

            if version.has_command_docs() && first_key > 0 {
                let flags = sorted_names(info[KEY_SPECS].array()[0].field("flags"));
                let expected_flags = match name {
                    "lock.info" | "lock.waiters" => ["access", "ro"],
                    "lock.release" | "lock.mrelease" | "lock.break" => ["delete", "rw"],
                    _ => ["rw", "update"],
                };

                for flag in expected_flags {
                    assert!(flags.contains(&flag.to_owned()), "{name}: {flags:?}");
                }
            }
        }
    });
}

#[test]
fn command_info_has_the_acl_categories() {
    on_every_server(|version| {
        if !version.has_acl_categories() {
            return;
        }

        let server = Server::start(version);
        let mut client = server.connect();

        for (name, .., categories) in COMMANDS {
            let mut expected = categories.to_vec();
            expected.extend(version.has_own_acl_category().then_some("@lock"));
            expected.sort();

            // Only some servers add @slow to a module's commands that are not @fast.
            let mut listed = sorted_names(&command_info(&mut client, name)[CATEGORIES]);
            listed.retain(|category| category != "@slow" || categories.contains(&"@fast"));

            assert_eq!(listed, expected, "{name}");
        }
    });
}

#[test]
fn command_list_and_acl_cat_name_every_command() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        if !version.is_redis_6() {
            assert_eq!(sorted_names(&client.run("COMMAND LIST FILTERBY MODULE lock")), command_names());
        }

        let category = client.run("ACL CAT lock");
        if !version.has_own_acl_category() {
            assert!(category.is_error());
            return;
        }

        // Redis 7.4 and Valkey 8.0 don't list a module's commands here, although the category works.
        let listed = sorted_names(&category);
        let omits_modules = version.release() <= (8, 0) && listed.is_empty();
        assert!(listed == command_names() || omits_modules, "{listed:?}");
    });
}

#[test]
fn command_docs_describes_every_command() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        if !version.has_command_docs() {
            assert!(client.run("COMMAND DOCS lock.acquire").is_error(), "Redis 6.2 has no COMMAND DOCS");
            return;
        }

        for (name, ..) in COMMANDS {
            let since = match name {
                "lock.busy" | "lock.log" => "0.2.0",
                "lock.next" | "lock.quarantine" => "0.3.0",
                "lock.nosync" | "lock.spare" => "0.9.0",
                _ => "0.1.0",
            };

            let reply = cmd!(client, "COMMAND", "DOCS", name);
            let docs = reply.field(&name.to_uppercase());

            for field in ["summary", "complexity", "since"] {
                assert!(!docs.field(field).text().is_empty(), "{name}: {field}");
            }
            assert_eq!(docs.field("since").text(), since, "{name}");
            assert_eq!(docs.field("module").text(), "lock");
        }
    });
}

#[test]
fn command_docs_describes_nested_arguments() {
    on_every_server(|version| {
        if !version.has_command_docs() {
            return;
        }

        let server = Server::start(version);

        let docs = server.connect().run("COMMAND DOCS lock.reenter");

        let arguments = docs.field("LOCK.REENTER").field("arguments").array();
        let names: Vec<_> = arguments.iter().map(|argument| argument.field("name").text()).collect();
        assert_eq!(names, ["key", "owner", "ttl", "shared", "timeout", "session", "n", "via", "holding"]);
        assert_eq!(arguments[0].field("type").text(), "key");
        assert_eq!(arguments[4].field("token").text(), "WAIT");

        let shared_block = arguments[3].field("arguments").array();
        assert_eq!(shared_block[0].field("token").text(), "SHARED");

        let limit_block = shared_block[1].field("arguments").array();
        assert_eq!(limit_block[0].field("token").text(), "LIMIT");
        assert_eq!(limit_block[2].field("token").text(), "PERMITS");
        assert_eq!(limit_block[2].field("type").text(), "integer");
    });
}

#[test]
fn command_getkeys_finds_the_keys() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        for (command, keys) in [
            ("LOCK.ACQUIRE k A 1", "k"),
            ("LOCK.ACQUIRE k A 1 SHARED LIMIT 5 WAIT 5 SESSION", "k"),
            ("LOCK.REENTER k A 1 HOLD 3", "k"),
            ("LOCK.RENEW k A 1", "k"),
            ("LOCK.RELEASE k A", "k"),
            ("LOCK.FENCE k A 1", "k"),
            ("LOCK.DOWNGRADE k A", "k"),
            ("LOCK.INFO k", "k"),
            ("LOCK.WAITERS k COUNT 3", "k"),
            ("LOCK.BREAK k A 5", "k"),
            ("LOCK.APPLY k x", "k"),
            ("LOCK.MACQUIRE 1 a A 1", "a"),
            ("LOCK.MACQUIRE 3 a b c A 1 WAIT 5", "a b c"),
            ("LOCK.MRENEW 2 a b A 1", "a b"),
            ("LOCK.MRELEASE 2 a b A", "a b"),
        ] {
            let reply = client.run(&format!("COMMAND GETKEYS {command}"));
            assert_eq!(reply.texts().join(" "), keys, "{command}");
        }

        if version.has_guard() && version.knows_guarded_keys() {
            let reply = client.run("COMMAND GETKEYS LOCK.GUARD k A MSET x 1 y 2");
            assert_eq!(sorted_names(&reply), ["k", "x", "y"]);
        }
    });
}

#[test]
fn help_shows_the_syntax_of_the_commands() {
    on_every_server(|version| {
        let server = Server::start(version);

        let help = server.connect().run("LOCK.HELP").texts().join("\n");

        for usage in [
            "LOCK.ACQUIRE key owner ttl [SHARED [LIMIT n [PERMITS k]]] [WAIT timeout] [SESSION] [VIA mailbox id] [HOLDING numowners owner [owner ...]]",
            "LOCK.REENTER key owner ttl [SHARED [LIMIT n [PERMITS k]]] [WAIT timeout] [SESSION] [HOLD n] [VIA mailbox id] [HOLDING numowners owner [owner ...]]",
            "LOCK.RENEW key owner ttl [SESSION] [RECLAIM token] [GT]",
            "LOCK.RELEASE key owner [HOLD n | ALL]",
            "LOCK.DOWNGRADE key owner",
            "LOCK.MACQUIRE numkeys key [key ...] owner ttl [WAIT timeout] [SESSION] [VIA mailbox id] [HOLDING numowners owner [owner ...]]",
            "LOCK.MRENEW numkeys key [key ...] owner ttl [SESSION] [RECLAIM token] [GT]",
            "LOCK.MRELEASE numkeys key [key ...] owner",
            "LOCK.NEXT mailbox cursor [WAIT timeout | CLOSE]",
            "LOCK.GUARD key owner command [arg ...]",
            "LOCK.FENCE key owner token",
            "LOCK.INFO key",
            "LOCK.WAITERS key [COUNT n]",
            "LOCK.BREAK key [owner [fence]]",
            "LOCK.HELP",
        ] {
            assert!(help.lines().any(|line| line == usage), "{usage} is not in {help}");
        }
    });
}
