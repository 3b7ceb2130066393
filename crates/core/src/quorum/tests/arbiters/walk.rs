//! Makes a random history from a seed.

use super::client::Profile;
use super::flaw::Flaw;
use super::messages::Command;
use super::world::{Fate, Setup, Step, World};
use crate::lock::{Limit, Mode};
use crate::quorum::tests::dice::Dice;
use crate::quorum::tests::group::{Clock, QUARANTINE_TIME};
use crate::time::Span;
use crate::time::shorthand::{ms, secs};
use std::vec;
use std::vec::Vec;

const MOVES_PER_SERVER: usize = 15;

/// A few steps that belong together, about one server.
#[derive(Clone, Copy)]
enum Move {
    Traffic,
    DeliverDelayed,
    CatchUp,
    Connect,
    ReceiveSome,
    Acknowledge,
    Cut,
    Close,
    Promote,
    Follow,
    FollowAndReceiveSome,
    Lead,
    Save,
    Restart,
    Freeze,
    Thaw,
    PassTimeout,
    PassMostOfLease,
    PassUntilFree,
}

const MOVES: [(usize, Move); 19] = [
    (12, Move::Traffic),
    (6, Move::DeliverDelayed),
    (8, Move::CatchUp),
    (2, Move::Connect),
    (5, Move::ReceiveSome),
    (4, Move::Acknowledge),
    (2, Move::Cut),
    (2, Move::Close),
    (5, Move::Promote),
    (2, Move::Follow),
    (7, Move::FollowAndReceiveSome),
    (25, Move::Lead),
    (3, Move::Save),
    (4, Move::Restart),
    (2, Move::Freeze),
    (1, Move::Thaw),
    (6, Move::PassTimeout),
    (2, Move::PassMostOfLease),
    (2, Move::PassUntilFree),
];

/// What clients do at one server.
#[derive(Clone, Copy)]
enum Traffic {
    NewClient,
    Send(Command),
    /// A renewal, and in a quarantine a reclaim after it, as the client libraries do.
    RenewOrReclaim,
    /// A new client acquires the lock after a release.
    ReleaseThenNewClient,
    /// A new client waits, and then a holder releases.
    HandOff,
}

const TRAFFIC: [(usize, Traffic); 11] = [
    (5, Traffic::NewClient),
    (3, Traffic::Send(Command::Acquire)),
    (1, Traffic::Send(Command::Wait)),
    (3, Traffic::Send(Command::Read)),
    (5, Traffic::RenewOrReclaim),
    (2, Traffic::Send(Command::Reclaim)),
    (2, Traffic::Send(Command::Upgrade)),
    (1, Traffic::Send(Command::Downgrade)),
    (1, Traffic::Send(Command::Release)),
    (3, Traffic::ReleaseThenNewClient),
    (1, Traffic::HandOff),
];

const FATES: [(usize, Fate); 3] = [(16, Fate::Answered), (2, Fate::ReplyLost), (2, Fate::Delayed)];

pub(super) struct Walk {
    dice: Dice,
    /// The modes that new clients choose from.
    modes: Vec<Mode>,
    pub(super) setup: Setup,
    pub(super) world: World,
    pub(super) history: Vec<Step>,
}

impl Walk {
    /// Plays the history of this seed among so many servers. It ends early if it has two holders.
    pub(super) fn take(size: usize, seed: u64, flaw: Option<Flaw>) -> Self {
        let mut dice = Dice::new(seed);
        let setup = random_setup(&mut dice, size);
        let modes = random_modes(&mut dice);
        let mut walk = Self { dice, modes, world: World::new(&setup, flaw), setup, history: Vec::new() };

        for _ in 0..MOVES_PER_SERVER * size {
            walk.make_move();
        }

        walk
    }

    /// The setup that the history of this seed has.
    pub(super) fn setup_of(size: usize, seed: u64) -> Setup {
        random_setup(&mut Dice::new(seed), size)
    }

    fn play(&mut self, step: Step) {
        self.history.push(step);
        self.world.play(step);
    }

    fn make_move(&mut self) {
        if self.world.checker.has_two_holders {
            return;
        }

        let server = self.dice.below(self.world.size());

        if self.world.size() == 2 && self.dice.one_in(3) {
            let primary = self.dice.below(2);
            self.play(Step::Spare(primary));
        }

        match self.dice.pick_by_weight(&MOVES) {
            Move::Traffic => self.traffic(server),
            Move::DeliverDelayed => self.deliver_delayed(),
            Move::CatchUp => self.play(Step::CatchUp(server)),
            Move::Connect => self.play(Step::Connect(server)),
            Move::ReceiveSome => self.receive_some(server),
            Move::Acknowledge => self.play(Step::Acknowledge(server)),
            Move::Cut => self.play(Step::Cut(server)),
            Move::Close => self.play(Step::Close(server)),
            Move::Promote => self.play(Step::Promote(server)),
            Move::Follow => self.follow_any(server),
            Move::FollowAndReceiveSome => {
                self.follow_any(server);
                self.receive_some(server);
            }
            Move::Lead => self.lead(server),
            Move::Save => self.play(Step::Save(server)),
            Move::Restart => self.restart(server),
            Move::Freeze => self.play(Step::Freeze(server)),
            Move::Thaw => self.play(Step::Thaw(server)),
            Move::PassTimeout => {
                let time = self.dice.pick(&[ms(1), ms(900), secs(2)]);
                self.play(Step::Pass(time));
            }
            Move::PassMostOfLease => self.play(Step::Pass(QUARANTINE_TIME.times(2) / 3)),
            Move::PassUntilFree => self.pass_until_free(server),
        }
    }
}

/// The moves of servers.
impl Walk {
    /// Another server for this one to follow. That is never the one without the module, which could give a full sync
    /// without the locks: `histories.rs` shows that no rule helps then.
    fn random_primary(&mut self, replica: usize) -> usize {
        loop {
            let primary = self.dice.other_server(replica, self.world.size());

            if Some(primary) != self.setup.without_module {
                return primary;
            }
        }
    }

    fn follow_any(&mut self, replica: usize) {
        let primary = self.random_primary(replica);
        self.play(Step::Follow { replica, primary });
    }

    fn receive_some(&mut self, replica: usize) {
        let count = self.dice.below(3);
        self.play(Step::Receive { replica, count });
    }

    fn restart(&mut self, server: usize) {
        let from_dump = !self.dice.one_in(3);
        let primary = self.dice.one_in(2).then(|| self.random_primary(server));

        self.play(Step::Restart { server, from_dump, primary });
    }

    fn pass_until_free(&mut self, server: usize) {
        self.play(Step::Pass(self.world.time_until_free(server)));
    }

    /// A majority follows this server, which gets some requests. Single steps would rarely lead there.
    fn lead(&mut self, primary: usize) {
        if Some(primary) == self.setup.without_module {
            return;
        }

        let size = self.world.size();
        let count = if self.dice.one_in(4) { size - 1 } else { size / 2 };
        let replicas = self.dice.other_servers(primary, size, count);

        self.play(Step::Thaw(primary));
        self.play(Step::Promote(primary));
        for &replica in &replicas {
            self.play(Step::Follow { replica, primary });
        }

        for _ in 0..2 + self.dice.below(4) {
            self.catch_up(&replicas);

            if self.dice.one_in(8) {
                self.play(Step::Pass(secs(2)));
            } else if self.dice.one_in(7) {
                self.pass_until_free(primary);
                self.new_client(primary, Command::Acquire);
            } else {
                self.traffic(primary);
            }
        }
        self.catch_up(&replicas);

        // Few waiters would learn of their grants otherwise.
        for client in self.world.on_record(primary) {
            if self.world.clients[client].token.is_none() && self.dice.one_in(2) {
                self.send(client, primary, Command::Read);
            }
        }
    }

    fn catch_up(&mut self, replicas: &[usize]) {
        for &replica in replicas {
            self.play(Step::CatchUp(replica));
        }
    }
}

/// The moves of clients.
impl Walk {
    fn traffic(&mut self, server: usize) {
        let Some(client) = self.random_client(server) else {
            return self.new_client(server, Command::Acquire);
        };

        match self.dice.pick_by_weight(&TRAFFIC) {
            Traffic::NewClient => {
                let command = if self.dice.one_in(4) { Command::Wait } else { Command::Acquire };
                self.new_client(server, command);
            }
            Traffic::Send(command) => self.send(client, server, command),
            Traffic::RenewOrReclaim => {
                self.send(client, server, Command::Renew);

                if self.world.is_in_quarantine(server) {
                    self.send(client, server, Command::Reclaim);
                }
            }
            Traffic::ReleaseThenNewClient => {
                self.send(client, server, Command::Release);
                self.new_client(server, Command::Acquire);
            }
            Traffic::HandOff => {
                self.new_client(server, Command::Wait);
                self.send(client, server, Command::Release);
            }
        }
    }

    /// Mostly a client that the server has on record, and sometimes one of the last two that have had a lease.
    fn random_client(&mut self, server: usize) -> Option<usize> {
        let mut clients = self.world.on_record(server);

        if clients.is_empty() || self.dice.one_in(4) {
            let with_token = self.world.clients.iter().rev().filter(|client| client.token.is_some());
            clients.extend(with_token.take(2).map(|client| client.index));
        }

        (!clients.is_empty()).then(|| self.dice.pick(&clients))
    }

    fn new_client(&mut self, server: usize, command: Command) {
        let clock = random_clock(&mut self.dice);
        let ttl = if self.dice.one_in(4) { QUARANTINE_TIME / 3 } else { QUARANTINE_TIME };
        let mode = self.dice.pick(&self.modes);

        self.play(Step::NewClient(Profile { clock, ttl, mode }));
        self.send(self.world.clients.len() - 1, server, command);
    }

    fn send(&mut self, client: usize, server: usize, command: Command) {
        let fate = self.dice.pick_by_weight(&FATES);
        self.play(Step::Send { client, server, command, fate });
    }

    fn deliver_delayed(&mut self) {
        let count = self.world.delayed_count();

        if count > 0 {
            let position = self.dice.below(count);
            self.play(Step::Deliver(position));
        }
    }
}

fn random_setup(dice: &mut Dice, size: usize) -> Setup {
    let clocks = (0..size).map(|_| random_clock(dice)).collect();
    let has_wall_clocks = dice.one_in(2);

    // Two servers would never have a majority.
    let without_module = (size > 2 && dice.one_in(8)).then_some(size - 1);

    Setup { clocks, has_wall_clocks, without_module }
}

/// Mostly the slowest or the fastest clock. Wall clocks differ by as much as the promise about tokens allows.
fn random_clock(dice: &mut Dice) -> Clock {
    let (slow, fast) = (Clock::SLOW.rate, Clock::FAST.rate);
    let between = slow + dice.below((fast - slow) as usize) as u64;

    Clock {
        rate: dice.pick_by_weight(&[(2, slow), (2, fast), (1, between)]),
        wall_lead: dice.pick(&[Span::ZERO, QUARANTINE_TIME - ms(2)]),
    }
}

/// The key is an exclusive lock, a semaphore, or a lock with all modes.
fn random_modes(dice: &mut Dice) -> Vec<Mode> {
    let permits_of = |permits, limit| Mode::Shared(Limit::new(limit).unwrap().with_permits(permits).unwrap());

    if dice.one_in(2) {
        vec![Mode::Exclusive]
    } else if dice.one_in(2) {
        vec![permits_of(1, 2)]
    } else {
        vec![Mode::Exclusive, Mode::Shared(Limit::NONE), permits_of(1, 3), permits_of(2, 3)]
    }
}
