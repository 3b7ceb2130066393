//! Certain faults, with bounds on what they may cost. The node timeout is 50 ms, a hold 2 ms.

use std::time::Duration;

use super::client::Workload;
use super::seeds;
use super::world::{EnabledFaults, Fault, History, World};

const WORKLOAD: Workload = Workload::Steady { hold: Duration::from_millis(2) };

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Clients that spell the list of nodes differently, with and without the right to ask who a server is.
const THREE_SPELLINGS: &str = "three spellings";
const TWO_ORDERS: &str = "two orders";

struct Bounds {
    /// Without a holder, while somebody wants the lock.
    gap: u64,
    /// The longest wait, in turns of everybody.
    turns: f64,
}

fn check(what: &str, (nodes, clients): (usize, usize), faults: &[(u64, Fault)], bounds: Bounds) -> History {
    let length = ms(if what == TWO_ORDERS { 10_000 } else { 4000 });
    let mut last = History::default();
    for seed in seeds(1) {
        let world = World::new(nodes, clients, WORKLOAD, EnabledFaults::NONE, seed);
        let world = match what {
            TWO_ORDERS => world.with_two_orders(),
            THREE_SPELLINGS => world.with_three_spellings(),
            _ => world,
        };
        let world = faults.iter().fold(world, |world, (at, fault)| world.with(ms(*at), *fault));
        let history = world.run(length / 2);
        let (gap, wait) = (history.longest_gap, history.longest_wait);
        let turn = length.div_f64(history.wins as f64) * clients as u32;
        println!(
            "{what}, {nodes} nodes, {clients} clients, seed {seed}: {} grants, gap {gap:?}, wait {wait:?}, a turn {turn:?}",
            history.wins
        );
        assert_eq!(history.violations, Vec::<String>::new(), "{what}: {nodes} nodes, seed {seed}");
        assert!(history.turns.iter().all(|turns| *turns > 0), "{what}: {:?}", history.turns);
        assert!(
            gap <= ms(bounds.gap),
            "{what}: {nodes} nodes, {clients} clients, seed {seed}: nobody for {gap:?}"
        );
        assert!(wait <= turn.mul_f64(bounds.turns) + ms(bounds.gap), "{what}: {wait:?}, a turn is {turn:?}");
        last = history;
    }
    last
}

#[test]
fn without_faults_all_get_their_turn() {
    for nodes in [1, 3, 5] {
        for clients in [2, 100] {
            check("no faults", (nodes, clients), &[], Bounds { gap: 100, turns: 4.0 });
        }
    }
}

#[test]
fn a_node_that_hangs_and_returns_costs_little() {
    for nodes in [3, 5] {
        for clients in [2, 50] {
            let hang = |node| Fault::Hang { node, length: ms(500) };
            let faults = [(500, hang(0)), (1300, hang(1)), (2100, hang(0)), (2900, hang(nodes - 1))];
            check("hangs", (nodes, clients), &faults, Bounds { gap: 400, turns: 8.0 });
        }
    }
}

#[test]
fn a_node_that_stays_away_costs_little() {
    for nodes in [3, 5] {
        for clients in [2, 50] {
            let faults = [(1000, Fault::Die { node: 0 })];
            check("dies", (nodes, clients), &faults, Bounds { gap: 400, turns: 8.0 });
        }
    }
}

/// The first clients can't reach the first node, the last ones not the last. The latter come one by one into the queue
/// of the former, so with many more of them their turns would come late.
#[test]
fn groups_that_reach_different_nodes_all_get_their_turn() {
    for nodes in [3, 5] {
        for clients in [2, 20] {
            let cut = |client| Fault::Cut { client, node: if client < clients / 2 { 0 } else { nodes - 1 } };
            let faults: Vec<_> = (0..clients).map(|client| (0, cut(client))).collect();
            check("groups", (nodes, clients), &faults, Bounds { gap: 400, turns: 12.0 });
        }
    }
}

#[test]
fn clients_that_take_the_nodes_in_two_orders_go_on() {
    for nodes in [3, 5] {
        for clients in [2, 20] {
            // Clients that go round in circles pause for up to 16 node timeouts.
            check(TWO_ORDERS, (nodes, clients), &[], Bounds { gap: 800, turns: 40.0 });
        }
    }
}

#[test]
fn three_spellings_of_the_nodes_cost_nothing() {
    for nodes in [3, 5] {
        for clients in [3, 20] {
            check(THREE_SPELLINGS, (nodes, clients), &[], Bounds { gap: 100, turns: 4.0 });
        }
    }
}

/// Each client holds the lock for two node timeouts, and asks again at once.
fn check_long_turns(nodes: usize, clients: usize, fault: Option<Fault>) {
    for seed in seeds(1) {
        let world = World::new(nodes, clients, Workload::Steady { hold: ms(100) }, EnabledFaults::NONE, seed);
        let world = fault.into_iter().fold(world, |world, fault| world.with(ms(0), fault));
        let history = world.run(ms(500) + ms(130) * clients as u32);

        let case = format!("{nodes} nodes, {clients} clients, {fault:?}, seed {seed}: {history:?}");
        assert!(history.violations.is_empty() && history.starved.is_empty(), "{case}");
        assert!(history.most_turns_of_a_rival <= 2, "{case}");
    }
}

#[test]
fn a_waiter_sees_each_rival_get_at_most_two_long_turns() {
    for (nodes, clients) in [(3, 2), (3, 4), (5, 2), (5, 4)] {
        check_long_turns(nodes, clients, None);

        for node in [0, 1, nodes - 1] {
            check_long_turns(nodes, clients, Some(Fault::Die { node }));
            check_long_turns(nodes, clients, Some(Fault::Distance { node, round_trip: ms(20) }));
        }
    }

    check_long_turns(3, 50, None);
}

/// Three clients that hold the lock for half a second each, and one fault while two of them wait.
fn with_one_fault(fault: Fault) -> History {
    let world = World::new(1, 3, Workload::Steady { hold: ms(500) }, EnabledFaults::NONE, 0);
    let history = world.with(ms(250), fault).run(ms(20_000));
    assert_eq!(history.violations, Vec::<String>::new(), "{fault:?}");
    history
}

#[test]
fn a_hand_off_on_one_node_needs_no_renewal_and_no_blocked_request() {
    let history = World::new(1, 20, WORKLOAD, EnabledFaults::NONE, 0).run(ms(1000));
    assert!(history.mailbox_waits > 100, "{history:?}");
    assert_eq!((history.renewals, history.blocking_waits), (0, 0));
}

#[test]
fn a_forgotten_reader_is_replaced_before_its_mailbox_expires() {
    let history = with_one_fault(Fault::ForgetWaits);
    assert!(history.starved.is_empty(), "{history:?}");
    assert!((ms(3000)..ms(5000)).contains(&history.longest_wait), "{history:?}");
}

#[test]
fn waiters_of_an_expired_mailbox_ask_again_at_once() {
    let history = with_one_fault(Fault::ExpireMailboxes { node: 0 });
    assert!(history.starved.is_empty() && history.longest_gap < ms(50), "{history:?}");
}

#[test]
fn a_waiter_that_vanishes_delays_the_queue_once() {
    let history = with_one_fault(Fault::Vanish { client: 2 });
    assert_eq!(history.starved, [2]);
    assert!(history.wins > 70, "{history:?}");
}

#[test]
fn a_holder_outlasts_a_forgotten_connection() {
    for seed in seeds(5) {
        for nodes in [1, 3] {
            let world =
                World::new(nodes, 1, Workload::Steady { hold: ms(10_000) }, EnabledFaults::NONE, seed);
            let history = world.with(ms(250), Fault::ForgetConnections).run(ms(10_000));
            assert!(history.wins > 1 && history.lost == 0, "{nodes} nodes, seed {seed}: {history:?}");
        }
    }
}

/// Why all requests of a lock share one queue: a grant that comes after its release belongs to nobody, and the others
/// wait until it expires.
#[test]
fn releases_that_overtake_their_requests_are_caught() {
    let gap = |overtakes: bool, seed| {
        let world = World::new(5, 1, WORKLOAD, EnabledFaults::NONE, seed);
        let world = if overtakes { world.with(ms(0), Fault::Overtaking) } else { world };

        // Such a grant at a minority holds nobody up, until its node is needed for a majority.
        let world = [3, 4].into_iter().fold(world, |world, node| world.with(ms(400), Fault::Die { node }));
        let hang = |world: World, at| world.with(ms(at), Fault::Hang { node: 0, length: ms(30) });
        (100..2000).step_by(200).fold(world, hang).run(ms(1000)).longest_gap
    };
    assert!((0..3).all(|seed| gap(false, seed) <= ms(400)));
    assert!((0..3).any(|seed| gap(true, seed) > ms(400)));
}

fn six_clients(nodes: usize, seed: u64) -> World {
    World::new(nodes, 6, Workload::Steady { hold: ms(100) }, EnabledFaults::NONE, seed)
}

/// Leaves a lease at one node from the first second on.
fn with_stale_lease(world: World, node: usize, length: Duration) -> History {
    let history = world.with(ms(1000), Fault::StaleLease { node, length }).run(ms(15_000));
    println!("stale at {node}: {history:?}");

    assert_eq!(history.violations, Vec::<String>::new());
    history
}

#[test]
fn a_stale_lease_at_any_node_starves_nobody() {
    for seed in seeds(1) {
        for (nodes, node) in [(3, 0), (3, 1), (5, 0)] {
            let history = with_stale_lease(six_clients(nodes, seed), node, ms(600_000));
            assert!(history.longest_gap < ms(2200) && history.longest_wait < ms(3500), "seed {seed}");
            assert!(history.turns.iter().all(|turns| *turns > 30), "seed {seed}");
        }
    }
}

#[test]
fn without_lock_info_a_stale_lease_leaves_the_lock_free_for_about_two_seconds() {
    for seed in seeds(1) {
        for nodes in [3, 5] {
            let history = with_stale_lease(six_clients(nodes, seed).with_info_denied(true), 0, ms(600_000));
            assert!(history.longest_gap < ms(2200) && history.wins > 180, "seed {seed}");
        }
    }
}

#[test]
fn without_lock_info_a_stale_lease_at_a_later_node_traps_no_waiter_of_a_busy_lock() {
    for seed in seeds(1) {
        let history = with_stale_lease(six_clients(3, seed).with_info_denied(true), 1, ms(600_000));
        assert!(history.starved.is_empty() && history.longest_gap < ms(2200), "seed {seed}");
    }
}

#[test]
fn nobody_leaves_a_long_queue_that_moves() {
    for seed in seeds(1) {
        // A hold of 745 ms is in step with the probes.
        for (hold, is_denied) in [(60, false), (60, true), (745, false)] {
            let world = World::new(3, 40, Workload::Steady { hold: ms(hold) }, EnabledFaults::NONE, seed);
            let history = world.with_info_denied(is_denied).run(ms(3000));
            assert!(history.longest_wait > ms(2000) && history.stale_queues == 0, "seed {seed}: {history:?}");
        }
    }
}

#[test]
fn a_probe_that_shows_the_grant_of_a_dead_waiter_delays_the_queue_by_two_seconds_at_most() {
    for seed in seeds(1) {
        let world = World::new(3, 4, Workload::Steady { hold: ms(500) }, EnabledFaults::NONE, seed);
        let history = world.with(ms(250), Fault::Vanish { client: 2 }).run(ms(8000));
        assert!(history.starved == [2] && history.longest_gap < ms(2100), "seed {seed}: {history:?}");
    }
}

#[test]
fn a_distant_node_slows_hand_offs_only_if_it_is_the_first() {
    let grants = |node| {
        let fault = Fault::Distance { node, round_trip: ms(40) };
        let history = World::new(5, 10, WORKLOAD, EnabledFaults::NONE, 0).with(ms(0), fault).run(ms(2000));
        println!("node {node} is distant: {history:?}");

        assert!(history.violations.is_empty() && history.starved.is_empty(), "{history:?}");
        history.wins
    };
    assert!(grants(4) > 3 * grants(0));
}
