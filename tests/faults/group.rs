//! A primary and its replicas, and whoever promotes them: a person, a Sentinel or a cluster.
//!
//! Faults overlap, so any server may be down or have another role than expected. Orders are therefore sent once, and
//! may fail.

use std::time::Duration;

use redislock_testkit::{Builder, Client, Reply, Server, Version, cmd, eventually, wait_until_members_agree};

const PATIENCE: Duration = Duration::from_secs(60);

/// How long an order may take. A stopped server takes none.
const ORDER_PATIENCE: Duration = Duration::from_secs(2);

/// Who replaces a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manager {
    Person,
    Sentinel,
    Cluster,
}

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) manager: Manager,
    /// The first one begins as the primary.
    pub(crate) members: Vec<Server>,
    /// The Sentinel, or the other primaries of the cluster, which only vote.
    voters: Vec<Server>,
}

/// Sends an order; `None` if the server does not answer.
pub(crate) fn order(server: &Server, words: &[&str]) -> Option<Reply> {
    let mut client = server.try_connect().ok()?;
    client.set_patience(ORDER_PATIENCE);
    client.try_cmd(words).ok()
}

fn says(server: &Server, question: &[&str], text: &str) -> bool {
    order(server, question).is_some_and(|reply| !reply.is_error() && reply.text().contains(text))
}

pub(crate) fn is_primary(server: &Server) -> bool {
    says(server, &["INFO", "replication"], "role:master")
}

impl Group {
    /// Starts one server with each of these settings, and waits until the primary grants.
    pub(crate) fn start(manager: Manager, version: Version, settings: Vec<Builder>) -> Self {
        let mut group = match manager {
            Manager::Cluster => Self::start_cluster(version, settings),
            Manager::Person | Manager::Sentinel => Self::start_replicated(manager, settings),
        };

        let primary = &group.members[0];
        for replica in &group.members[1..] {
            eventually(PATIENCE, || says(replica, &["INFO", "replication"], "master_link_status:up"));
        }

        // A new installation has lost nothing.
        eventually(PATIENCE, || {
            order(primary, &["LOCK.QUARANTINE", "END"]);
            order(primary, &["LOCK.ACQUIRE", "ready", "tester", "1"]).is_some_and(|reply| !reply.is_error())
        });

        // Sentinel comes last. It asks for the replicas when it starts, and then only every ten seconds. And it would take
        // a short stall of the primary for a failure, while the steps above need that primary.
        if manager == Manager::Sentinel {
            group.voters.push(Server::builder(version).sentinel_of(primary).start());
        }

        group
    }

    fn start_replicated(manager: Manager, settings: Vec<Builder>) -> Self {
        let mut members: Vec<Server> = Vec::new();
        for builder in settings {
            let builder =
                if let Some(primary) = members.first() { builder.replica_of(primary) } else { builder };
            members.push(builder.start());
        }

        Self { manager, members, voters: Vec::new() }
    }

    /// The group serves all slots but two, which make voters of two more primaries.
    fn start_cluster(version: Version, settings: Vec<Builder>) -> Self {
        let start = |builder: Builder| {
            let builder = builder.cluster().config("cluster-node-timeout", 600);
            let builder = builder.config("cluster-replica-validity-factor", 0);
            builder
                .config("cluster-migration-barrier", 99)
                .config("cluster-require-full-coverage", "no")
                .start()
        };
        let members: Vec<Server> = settings.into_iter().map(start).collect();
        let voters: Vec<Server> = (0..2).map(|_| start(Server::builder(version))).collect();

        let owners = [(&voters[0], 0..1), (&voters[1], 1..2), (&members[0], 2..16_384)];
        for (epoch, (owner, slots)) in owners.into_iter().enumerate() {
            let mut words = vec!["CLUSTER".to_owned(), "ADDSLOTS".to_owned()];
            words.extend(slots.map(|slot: u16| slot.to_string()));

            cmd!(owner.connect(), "CLUSTER", "SET-CONFIG-EPOCH", epoch + 1).ok();
            owner.connect().cmd(&words).ok();
        }

        let all = || members.iter().chain(&voters);
        for (index, node) in all().enumerate() {
            for peer in all().take(index) {
                cmd!(node.connect(), "CLUSTER", "MEET", "127.0.0.1", peer.port()).ok();
            }
        }

        let id = cmd!(members[0].connect(), "CLUSTER", "MYID").text().to_owned();
        for replica in &members[1..] {
            let mut client: Client = replica.connect();
            eventually(PATIENCE, || !cmd!(client, "CLUSTER", "REPLICATE", &id).is_error());
        }
        wait_until_members_agree(&members[0]);

        Self { manager: Manager::Cluster, members, voters }
    }

    /// The member that counts as the primary. A person goes by what it has ordered last.
    pub(crate) fn primary(&self, last_promoted: usize) -> usize {
        let port = match self.manager {
            Manager::Person => None,
            Manager::Sentinel => order(&self.voters[0], &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "primary"])
                .and_then(|address| address.array().get(1)?.text().parse().ok()),
            Manager::Cluster => order(&self.voters[0], &["CLUSTER", "NODES"]).and_then(|nodes| {
                let line = nodes.text().lines().find(|line| line.ends_with(" 2-16383"))?;
                line.split([':', '@']).nth(1)?.parse().ok()
            }),
        };

        self.members.iter().position(|member| Some(member.port()) == port).unwrap_or(last_promoted)
    }

    /// Has this member promoted, whatever it lacks. The previous primary is not told.
    pub(crate) fn promote(&self, member: usize) {
        let server = &self.members[member];

        match self.manager {
            Manager::Person => _ = order(server, &["REPLICAOF", "NO", "ONE"]),
            Manager::Cluster => _ = order(server, &["CLUSTER", "FAILOVER", "TAKEOVER"]),
            // It takes the replica that it likes best.
            Manager::Sentinel => _ = order(&self.voters[0], &["SENTINEL", "FAILOVER", "primary"]),
        }
    }

    /// Points a member to another one. A cluster does that by itself.
    pub(crate) fn point(&self, member: usize, primary: usize) {
        if self.manager == Manager::Cluster {
            return;
        }

        let port = self.members[primary].port().to_string();
        let target = if member == primary { ["NO", "ONE"] } else { ["127.0.0.1", &port] };
        order(&self.members[member], &["REPLICAOF", target[0], target[1]]);
    }

    /// Points all members to this one.
    pub(crate) fn gather(&self, primary: usize) {
        self.point(primary, primary);
        (0..self.members.len()).for_each(|member| self.point(member, primary));
    }
}
