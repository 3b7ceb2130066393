//! The servers, the clients and the network between them, and the steps of a history.

use super::checker::Checker;
use super::client::{Client, Profile};
use super::flaw::Flaw;
use super::messages::{Command, Reply, ReplyKind, Request, client_of};
use super::shell::Shell;
use crate::lock::Lock;
use crate::quorum::tests::group::{Clock, Group, TrueTime};
use crate::time::Span;
use std::vec::Vec;

/// The machines of a history.
#[derive(Clone, Debug)]
pub(super) struct Setup {
    /// One for each server.
    pub(super) clocks: Vec<Clock>,
    /// Whether tokens use the wall clocks. Otherwise they would hide a lost token counter.
    pub(super) has_wall_clocks: bool,
    /// A replica that lacks the module.
    pub(super) without_module: Option<usize>,
}

/// What the network does with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Answered,
    ReplyLost,
    /// The request arrives only with [`Step::Deliver`].
    Delayed,
}

/// What can happen. The steps from `CatchUp` on are methods of [`Group`], and their first numbers are servers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// A client with a new owner appears. It gets the next index.
    NewClient(Profile),
    /// The client sends a command, unless the manual forbids that.
    Send {
        client: usize,
        server: usize,
        command: Command,
        fate: Fate,
    },
    /// The delayed request at this position arrives.
    Deliver(usize),
    CatchUp(usize),
    Connect(usize),
    Receive {
        replica: usize,
        count: usize,
    },
    Acknowledge(usize),
    Cut(usize),
    Close(usize),
    Promote(usize),
    Follow {
        replica: usize,
        primary: usize,
    },
    Save(usize),
    Spare(usize),
    Restart {
        server: usize,
        from_dump: bool,
        primary: Option<usize>,
    },
    Freeze(usize),
    Thaw(usize),
    Pass(Span),
}

/// How often the cases have happened that a search is about. A search without them would prove nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Coverage {
    /// This field and the next three count the replies that have given their client a valid lease.
    pub(super) grants: usize,
    pub(super) upgrades: usize,
    pub(super) grants_in_mailboxes: usize,
    pub(super) held: usize,
    pub(super) hand_offs: usize,
    pub(super) reclaims_in_quarantine: usize,
    pub(super) shared_moments: usize,
}

impl Coverage {
    /// The count of the rarest case.
    pub(super) fn least(&self) -> usize {
        let replies = self.grants.min(self.upgrades).min(self.grants_in_mailboxes).min(self.held);
        replies.min(self.hand_offs).min(self.reclaims_in_quarantine).min(self.shared_moments)
    }

    pub(super) fn add(&mut self, other: Self) {
        self.grants += other.grants;
        self.upgrades += other.upgrades;
        self.grants_in_mailboxes += other.grants_in_mailboxes;
        self.held += other.held;
        self.hand_offs += other.hand_offs;
        self.reclaims_in_quarantine += other.reclaims_in_quarantine;
        self.shared_moments += other.shared_moments;
    }
}

struct Delayed {
    server: usize,
    request: Request,
}

pub(super) struct World {
    shell: Shell,
    pub(super) clients: Vec<Client>,
    delayed: Vec<Delayed>,
    pub(super) checker: Checker,
    coverage: Coverage,
}

/// Playing.
impl World {
    /// Server 0 is the primary of the others. All are in sync, and the first quarantine is over.
    pub(super) fn new(setup: &Setup, flaw: Option<Flaw>) -> Self {
        let without = if let Some(Flaw::Without(rule)) = flaw { Some(rule) } else { None };
        let mut group = Group::new(&setup.clocks, without);
        group.screens_replicas = flaw != Some(Flaw::CountsReplicaWithoutModule);

        if let Some(replica) = setup.without_module {
            group.remove_module(replica);
        }

        let has_wall_clocks = setup.has_wall_clocks;
        Self {
            shell: Shell { group, flaw, has_wall_clocks, replies: Vec::new(), hand_offs: 0, reclaims: 0 },
            clients: Vec::new(),
            delayed: Vec::new(),
            checker: Checker::default(),
            coverage: Coverage::default(),
        }
    }

    pub(super) fn play(&mut self, step: Step) {
        let group = &mut self.shell.group;

        match step {
            Step::NewClient(profile) => {
                self.clients.push(Client::new(self.clients.len(), profile, self.shell.flaw, group.now));
            }
            Step::Send { client, server, command, fate } => self.send(client, server, command, fate),
            Step::Deliver(position) => {
                let Delayed { server, request } = self.delayed.remove(position);
                self.shell.serve(server, request);
            }
            Step::CatchUp(replica) => group.catch_up(replica),
            Step::Connect(replica) => _ = group.connect(replica),
            Step::Receive { replica, count } => group.receive(replica, count),
            Step::Acknowledge(replica) => group.acknowledge(replica),
            Step::Cut(replica) => group.cut(replica),
            Step::Close(replica) => group.close(replica),
            Step::Promote(server) => group.promote(server),
            Step::Follow { replica, primary } => group.follow(replica, primary),
            Step::Spare(server) => group.spare(server),
            Step::Save(server) => group.save(server),
            Step::Restart { server, from_dump, primary } => group.restart(server, from_dump, primary),
            Step::Freeze(server) => group.set_frozen(server, true),
            Step::Thaw(server) => group.set_frozen(server, false),
            Step::Pass(time) => group.pass(time),
        }
        self.shell.settle();

        for reply in core::mem::take(&mut self.shell.replies) {
            self.answer(&reply);
        }
        if !self.shell.has_wall_clocks && (0..self.size()).any(|server| self.is_in_quarantine(server)) {
            self.checker.forget_tokens(self.now());
        }
    }

    fn send(&mut self, client: usize, server: usize, command: Command, fate: Fate) {
        let now = self.now();
        let is_quiet = self.delayed.iter().all(|delayed| delayed.request.client != client);
        let Some(request) = self.clients[client].request(command, now, is_quiet) else { return };

        match fate {
            Fate::Answered => self.shell.serve(server, request),
            Fate::ReplyLost => self.shell.serve(server, Request { loses_reply: true, ..request }),
            Fate::Delayed => self.delayed.push(Delayed { server, request }),
        }
    }

    fn answer(&mut self, reply: &Reply) {
        let now = self.now();
        let client = &mut self.clients[reply.request.client];

        let is_believed = !reply.request.loses_reply && client.receive(reply, now);
        if !is_believed || !client.holds(now) {
            return;
        }

        if reply.kind != ReplyKind::Renewed {
            self.checker.check_token(client, reply.token);
        }
        self.checker.check_leases(&self.clients, now);

        match reply.kind {
            ReplyKind::Granted if reply.request.command == Command::Upgrade => self.coverage.upgrades += 1,
            ReplyKind::Granted => self.coverage.grants += 1,
            ReplyKind::GrantedInMailbox { .. } => self.coverage.grants_in_mailboxes += 1,
            ReplyKind::Held => self.coverage.held += 1,
            ReplyKind::Renewed => {}
        }
    }
}

/// What a search may know to choose its steps.
impl World {
    pub(super) fn size(&self) -> usize {
        self.shell.group.size()
    }

    pub(super) fn now(&self) -> TrueTime {
        self.shell.group.now
    }

    pub(super) fn delayed_count(&self) -> usize {
        self.delayed.len()
    }

    /// Whether this is a primary in quarantine.
    pub(super) fn is_in_quarantine(&self, index: usize) -> bool {
        let quorum = &self.shell.group.servers[index].quorum;
        quorum.is_primary() && quorum.quarantine(self.shell.group.now_at(index)).is_some()
    }

    /// The clients that this server has as holders.
    pub(super) fn on_record(&self, server: usize) -> Vec<usize> {
        let lock = &self.shell.group.servers[server].store.key.lock;
        lock.iter().flat_map(Lock::iter).map(|(owner, _)| client_of(owner.as_bytes())).collect()
    }

    /// The true time until the server's quarantine and its first lease are over. Only at that moment does the
    /// rate of a clock matter.
    pub(super) fn time_until_free(&self, index: usize) -> Span {
        let server = &self.shell.group.servers[index];
        let lease_end = server.store.key.lock.as_ref().map(Lock::earliest);
        let end = server.quorum.quarantine_end().max(lease_end).unwrap_or_default();

        server.clock.time_of(end).saturating_sub(self.now())
    }

    pub(super) fn coverage(&self) -> Coverage {
        Coverage {
            hand_offs: self.shell.hand_offs,
            reclaims_in_quarantine: self.shell.reclaims,
            shared_moments: self.checker.shared_moments,
            ..self.coverage
        }
    }
}
