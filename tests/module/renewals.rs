//! The option GT: a renewal that never shortens a lease.

use crate::group::{Group, settled};
use crate::support::{SOON, ask, say};
use redislock_testkit::{Holder, Reply, Server, eventually, on_every_server};

#[test]
fn gt_decides_for_each_key_and_goes_with_the_other_options() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        let token = say(&mut client, "LOCK.MACQUIRE 2 long short A 100000").int();
        say(&mut client, "LOCK.RENEW long A 900000").int();

        let reply = say(&mut client, "LOCK.MRENEW 3 long short none A 300000 GT");
        assert_eq!(reply.array(), [Reply::Int(token), Reply::Int(token), Reply::Nil]);
        assert!((100_001..=300_000).contains(&Holder::of(&mut client, "short").ttl));

        assert_eq!(say(&mut client, &format!("LOCK.RENEW long A 1 gt RECLAIM {token}")).int(), token);
        assert_eq!(say(&mut client, "LOCK.RENEW long A 1 SESSION GT").int(), token);

        let holder = Holder::of(&mut client, "long");
        assert!(holder.session && holder.ttl > 300_000, "{holder:?}");
    });
}

#[test]
fn gt_waits_for_the_majority_even_if_it_changes_nothing() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let mut client = group.primary.connect();
        let token = settled(&mut client, "LOCK.ACQUIRE k A 600000").int();

        group.freeze(true);
        assert_eq!(say(&mut client, "LOCK.RENEW k A 1 GT").error_code(), "NOREPLICAS");

        group.thaw();
        assert_eq!(settled(&mut client, "LOCK.RENEW k A 1 GT").int(), token);
        assert!(Holder::of(&mut client, "k").ttl > 300_000);
    });
}

#[test]
fn gt_after_an_unconfirmed_shortening_ends_as_if_that_had_been_confirmed() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let mut client = group.primary.connect();

        // On a busy machine, the primary can give up on its replica meanwhile.
        eventually(SOON, || {
            settled(&mut client, "LOCK.REENTER k A 600000 HOLD 1").array();

            group.freeze(true);
            let mut shortening = ask(&group.primary, "LOCK.RENEW k A 100000");
            let mut renewal = ask(&group.primary, "LOCK.RENEW k A 300000 GT");
            group.thaw();

            !shortening.read().is_error() && !renewal.read().is_error()
        });

        eventually(SOON, || (100_001..=300_000).contains(&Holder::of(&mut client, "k").ttl));
    });
}
