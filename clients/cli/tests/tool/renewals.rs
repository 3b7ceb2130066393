//! `redislock renew`.

use redislock_testkit::{Cluster, Holder, Proxy, Reply, Version, cmd};

use crate::support::steps::*;
use crate::support::*;

#[test]
fn renew_sets_the_ttl_and_keeps_the_token() {
    let server = server();
    let token = hold(&server, "job");

    assert_eq!(expect(&server.url(), RENEW, 0), "");
    assert!(is_renewed(&server));

    expect(&server.url(), "renew k --owner job -t 5m", 0);
    let holder = holder(&server);
    assert!(holder.ttl <= 300_000 && holder.fence == token && holder.holds == 1, "{holder:?}");
}

#[test]
fn renew_exits_with_76_and_takes_nothing_if_the_owner_does_not_hold_the_lock() {
    let server = server();

    assert!(expect(&server.url(), RENEW, 76).contains("job does not hold k"));
    assert!(!is_locked(&server, "k"));

    hold(&server, "rival");
    expect(&server.url(), RENEW, 76);
    assert!(!is_renewed(&server));

    expect(&server.url(), "renew k --owner rival --ttl 1h", 0);
}

#[test]
fn a_wrong_or_missing_ttl_exits_with_64_and_changes_nothing() {
    let server = settings().module_args(["max-ttl", "3600000"]).start();
    hold(&server, "job");

    for (option, cause) in [
        ("", "--ttl"),
        (" -t 0", "3ms"),
        (" -t 2ms", "3ms"),
        (" -t 30", "unit"),
        (" -t 2h", "ttl must be between"),
    ] {
        let message = expect(&server.url(), &format!("renew k --owner job{option}"), 64);
        assert!(message.contains(cause), "{message}");
    }
    assert!((300_000..=FIRST_TTL).contains(&holder(&server).ttl));

    expect(&server.url(), RENEW, 0);
}

#[test]
fn renew_accepts_several_keys_escapes_and_an_owner_without_its_label() {
    let server = server();
    let owner = "web-7/4121/backup/3f9a0c5e81d24b77";
    for key in ["k", "two\nlines"] {
        cmd!(server.connect(), "LOCK.ACQUIRE", key, &format!("{owner} nightly run"), FIRST_TTL).int();
    }

    // The key `free` fails the call, but must not keep the later ones from being renewed.
    expect(&server.url(), &format!(r"renew free two\nlines -k k --owner {owner} -t 1h"), 76);

    assert!(is_renewed(&server));
    assert!(Holder::of(&mut server.connect(), "two\nlines").ttl > FIRST_TTL);
    expect(&server.url(), &format!(r"renew two\nlines k --owner {owner} -t 1h"), 0);
}

#[test]
fn a_lock_that_was_overwritten_is_lost() {
    let servers = servers(3);
    let overwrite = |server: &redislock_testkit::Server| server.connect().run("SET k data").assert_ok();
    for server in &servers {
        hold(server, "job");
    }

    overwrite(&servers[0]);
    expect(&urls(&servers), RENEW, 0);

    overwrite(&servers[1]);
    for call in [RENEW, RELEASE] {
        expect(&servers[0].url(), call, 76);
        expect(&urls(&servers), call, 76);
    }

    assert_eq!(servers[0].connect().run("GET k").text(), "data");
}

#[test]
fn names_with_backslashes_need_no_permission_for_lock_info() {
    let server = server();
    let user = faults::user_without_lock_info(&server);
    let [renew, release] =
        ["renew --ttl 1h", "release"].map(|verb| format!(r"{verb} jobs\nightly --owner corp\tom"));

    for key in [r"jobs\nightly", "jobs\nightly"] {
        for owner in [r"corp\tom", "corp\tom"] {
            cmd!(server.connect(), "LOCK.ACQUIRE", key, owner, FIRST_TTL).int();

            expect(&user, &renew, 0);
            assert!(Holder::of(&mut server.connect(), key).ttl > FIRST_TTL, "{key:?} {owner:?}");

            expect(&user, &release, 0);
            assert!(!is_locked(&server, key), "{key:?} {owner:?}");
        }
    }

    expect(&user, &release, 76);
}

#[test]
fn escapes_do_not_count_if_a_lock_has_the_key_as_it_was_typed() {
    let server = server();
    cmd!(server.connect(), "LOCK.ACQUIRE", r"jobs\nightly", "rival", FIRST_TTL).int();
    cmd!(server.connect(), "LOCK.ACQUIRE", "jobs\nightly", "job", FIRST_TTL).int();

    expect(&server.url(), r"release jobs\nightly --owner job", 76);

    assert!(is_locked(&server, r"jobs\nightly") && is_locked(&server, "jobs\nightly"));
}

#[test]
fn renew_finds_each_key_in_a_cluster() {
    let cluster = Cluster::start(Version::first(), 3);
    let nodes = format!("redis-cluster://{}", cluster.node(0).addr());
    let keys = ["a", "b", "c"];
    for key in keys {
        cmd!(cluster.connect_for(key), "LOCK.ACQUIRE", key, "job", FIRST_TTL).int();
    }

    expect(&nodes, "renew a b c --owner job --ttl 1h", 0);

    for key in keys {
        assert!(Holder::of(&mut cluster.connect_for(key), key).ttl > FIRST_TTL, "{key}");
    }
}

#[test]
fn renew_needs_a_majority_and_neither_acquires_nor_releases() {
    let servers = servers(3);
    let nodes = urls(&servers);

    hold(&servers[0], "job");
    expect(&nodes, RENEW, 76);
    assert!(is_locked(&servers[0], "k"));

    hold(&servers[1], "job");
    expect(&nodes, RENEW, 0);
    assert!(is_renewed(&servers[0]) && is_renewed(&servers[1]));
    assert!(!is_locked(&servers[2], "k"));

    servers[1].kill9();
    expect(&nodes, RENEW, 69);
    assert!(is_locked(&servers[0], "k") && !is_locked(&servers[2], "k"));
}

/// If it waited for that node's timeout, nothing would be left of the new lease.
#[test]
fn renew_does_not_wait_for_a_node_that_hangs() {
    let servers = servers(3);
    for server in &servers {
        hold(server, "job\tone");
    }
    servers[2].stop_signal();

    // The escape makes it look the owner up, too.
    let call = r"renew k --owner job\tone --ttl 1m --node-timeout 1h";
    let mut program = step(&urls(&servers), call).spawn().unwrap();

    assert_eq!(end(&mut program), 0);
}

#[test]
fn renew_exits_with_69_if_the_reply_comes_after_the_new_ttl() {
    let server = server();
    let link = Proxy::new(server.addr());
    link.delay_replies(ms(300));
    hold(&server, "job");

    expect(&link.url(), RENEW, 0);
    let message = expect(&link.url(), "renew k --owner job --ttl 200ms", 69);

    assert!(message.contains("may be over"), "{message}");
}

#[test]
fn renew_does_not_reclaim_a_lease_in_a_quarantine() {
    let with_replicas = || settings().module_args(["replicas", "1", "quarantine-time", "600000"]).save();
    let primary = with_replicas().start();
    let _replica = with_replicas().replica_of(&primary).start();

    // The reply is NOREPLICAS until the quarantine has begun, which is a moment after the replica has come online.
    let end_quarantine = || {
        wait_until("the quarantine is ended", || {
            primary.connect().run("LOCK.QUARANTINE END") == Reply::Int(1)
        });
    };

    end_quarantine();
    expect(&primary.url(), "acquire -k k --owner job --ttl 10m", 0);

    primary.terminate();
    primary.restart();
    wait_until("the primary has a majority", || primary.info("lock_majority") == "1");

    assert!(expect(&primary.url(), RENEW, 69).contains("in quarantine"));
    assert!(!is_renewed(&primary));

    end_quarantine();
    expect(&primary.url(), RENEW, 0);
}

#[test]
fn the_help_the_manual_page_and_the_completions_know_renew() {
    for arguments in ["--help", "man", "completions bash", "completions zsh", "completions fish"] {
        let output = redislock(&[]).args(arguments.split(' ')).output().unwrap();
        let text = text(&output.stdout);

        assert!(text.contains("Renew a lock") || text.contains("redislock,renew"), "{arguments}");
    }
}
