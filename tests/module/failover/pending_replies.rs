//! The setting `replicas` when several replies wait at the same time, or one reply is about several keys.

use crate::support::group::{Group, settled, shard};
use crate::support::{TIMEOUT, enqueue, new_mailbox, pipeline, start_request};
use redislock_testkit::{Holder, Reply, eventually, holders, on_every_server};

#[test]
fn no_key_of_an_unconfirmed_grant_can_be_relied_on_but_all_other_leases_can() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let mut client = group.primary.connect();
        let mailbox = new_mailbox(&mut client);

        settled(&mut client, "LOCK.ACQUIRE shared B 600000 SHARED").int();
        settled(&mut client, "LOCK.ACQUIRE earlier A 600000").int();
        client.run("SELECT 1").assert_ok();
        settled(&mut client, "LOCK.ACQUIRE a A 600000").int();
        client.run("SELECT 0").assert_ok();

        let grants = [
            format!("LOCK.ACQUIRE shared A 600000 SHARED VIA {mailbox} 1"),
            format!("LOCK.MACQUIRE 2 a b A 600000 VIA {mailbox} 2"),
        ];
        let mut refused =
            vec!["LOCK.FENCE shared A 0", "LOCK.FENCE a A 0", "LOCK.FENCE b A 0", "LOCK.DOWNGRADE b A"];
        refused.extend(version.has_guard().then_some("LOCK.GUARD b A SET data v"));
        let accepted = ["LOCK.FENCE shared B 0", "LOCK.FENCE earlier A 0", "SELECT 1", "LOCK.FENCE a A 0"];

        // No acknowledgement can arrive within a transaction.
        client.run("MULTI").assert_ok();
        pipeline(&mut client, &grants);
        pipeline(&mut client, &refused);
        pipeline(&mut client, &accepted);
        let replies = client.run("EXEC");
        let mut replies = replies.array().iter();

        for (line, reply) in grants.iter().zip(&mut replies) {
            assert_eq!(reply.text(), "PENDING", "{line}");
        }
        for (line, reply) in refused.iter().zip(&mut replies) {
            assert_eq!(reply.error_code(), "NOREPLICAS", "{line}");
        }
        for (line, reply) in accepted.iter().zip(&mut replies) {
            assert!(!reply.is_error() && !reply.is_nil(), "{line}: {reply:?}");
        }
    });
}

#[test]
fn only_a_reply_with_a_token_for_one_of_its_keys_waits() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let mut client = group.primary.connect();
        settled(&mut client, "LOCK.ACQUIRE held A 600000").int();

        // After this write, a reply that waits would wait in vain.
        group.freeze(true);
        let replies = pipeline(&mut client, &["SET data v", "LOCK.MRENEW 2 first last A 600000"]);
        assert!(replies[1].array().iter().all(Reply::is_nil));

        assert_eq!(client.run("LOCK.MRENEW 3 first held last A 600000").error_code(), "NOREPLICAS");
    });
}

#[test]
fn every_reply_of_one_acknowledgement_shortens_its_lease() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let mut client = group.primary.connect();
        let keys = ["a", "b", "c", "d"];
        settled(&mut client, "LOCK.MACQUIRE 4 a b c d A 600000").int();

        // On a busy machine the confirmation may time out, which shortens nothing.
        eventually(TIMEOUT, || {
            group.freeze(true);
            let callers =
                keys.map(|key| start_request(&group.primary, &format!("LOCK.RENEW {key} A 100000")));
            group.thaw();

            callers.into_iter().all(|mut caller| !caller.read().is_error())
        });

        for key in keys {
            eventually(TIMEOUT, || Holder::of(&mut client, key).ttl <= 100_000);
        }
    });
}

#[test]
fn every_reply_of_one_acknowledgement_fails_if_its_hand_off_has_expired() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let mut client = group.primary.connect();
        settled(&mut client, "LOCK.ACQUIRE k A 600000").int();

        let request = |owner| format!("LOCK.ACQUIRE k {owner} 20 SHARED WAIT 0");
        let readers = ["B", "C"].map(|owner| enqueue(&group.primary, "k", &request(owner)));

        group.freeze(true);
        client.run("LOCK.RELEASE k A").int();
        eventually(TIMEOUT, || holders(&mut client, "k").is_empty());
        group.freeze(false);

        // On a busy machine the confirmation may time out first.
        for mut reader in readers {
            assert!(["TRYAGAIN", "NOREPLICAS"].contains(&reader.read().error_code()));
        }
    });
}

#[test]
fn failed_holds_are_undone_until_the_lock_is_free() {
    on_every_server(|version| {
        let group = Group::start(version, 1);

        group.freeze(true);
        let callers = [(); 3].map(|()| start_request(&group.primary, "LOCK.REENTER k A 600000"));

        for mut caller in callers {
            assert_eq!(caller.read().error_code(), "NOREPLICAS");
        }

        group.thaw();
        settled(&mut group.primary.connect(), "LOCK.ACQUIRE k B 600000").int();
    });
}

/// Most servers disconnect blocked clients at a demotion. Newer Valkey in a cluster leaves that to the module.
#[test]
fn a_renewal_that_waits_when_its_node_is_demoted_fails() {
    on_every_server(|version| {
        let (cluster, [successor, other]) = shard(version, |builder| builder);
        let primary = cluster.node(0);
        settled(&mut primary.connect(), "LOCK.ACQUIRE k A 600000").int();

        // Neither replica acknowledges a write now. The frozen one stays connected, so the majority is not lost first.
        other.stop_signal();
        let mut admin = successor.connect();
        admin.run("CLIENT PAUSE 600000 WRITE").assert_ok();
        let mut caller = start_request(primary, "LOCK.RENEW k A 600000");
        admin.run("CLUSTER FAILOVER TAKEOVER").assert_ok();

        let outcome = caller.try_read_timeout(TIMEOUT);
        assert!(matches!(&outcome, Err(_) | Ok(Some(Reply::Error(_)))), "{outcome:?}");
    });
}
