//! A primary with replicas and real Sentinels, on the machines of a [`Network`].

use std::time::Duration;

use crate::builder::Builder;
use crate::login;
use crate::network::Network;
use crate::replication::wait_in_sync;
use crate::server::Server;
use crate::wait::eventually;

const PATIENCE: Duration = Duration::from_secs(60);

/// Servers and Sentinels. Machine `n` has `servers[n]` and `sentinels[n]`, as far as those exist.
///
/// The Sentinels call the group `primary`, and their quorum is a majority. They save each change of role in the server's
/// configuration, so [`Server::restart`] keeps it.
#[derive(Debug)]
pub struct SentinelGroup {
    /// The first one begins as the primary.
    pub servers: Vec<Server>,
    /// The Sentinels.
    pub sentinels: Vec<Server>,
    /// Partitions the machines.
    pub network: Network,
}

impl SentinelGroup {
    /// Starts three machines, each with such a server and a Sentinel. See [`start_with`](Self::start_with).
    #[track_caller]
    pub fn start(server: &Builder, down_after: Duration) -> Self {
        Self::start_with(vec![server.clone(); 3], 3, down_after)
    }

    /// Starts these servers and so many Sentinels, and waits until the replicas are in sync and each Sentinel knows the
    /// whole group. The Sentinels replace a primary that has not answered for `down_after`.
    ///
    /// # Panics
    /// If a server fails to start, or the Sentinels don't meet within a minute.
    #[track_caller]
    pub fn start_with(servers: Vec<Builder>, sentinel_count: usize, down_after: Duration) -> Self {
        let mut group =
            SentinelGroup { servers: Vec::new(), sentinels: Vec::new(), network: Network::default() };

        for (machine, mut settings) in servers.into_iter().enumerate() {
            if machine > 0 {
                settings = settings.config("replicaof", group.host_and_port(0));
            }
            group.servers.push(group.network.start(machine, settings));
        }

        // A Sentinel looks for replicas at its start, and then only every ten seconds.
        for replica in &group.servers[1..] {
            wait_in_sync(&group.servers[0], replica);
        }

        for machine in 0..sentinel_count {
            let sentinel = Server::builder(group.servers[0].version())
                .sentinel_of(&group.servers[0])
                .config(
                    "sentinel monitor",
                    format!("primary {} {}", group.host_and_port(0), sentinel_count / 2 + 1),
                )
                .config("sentinel down-after-milliseconds", format!("primary {}", down_after.as_millis()))
                .config("sentinel failover-timeout", "primary 5000");
            group.sentinels.push(group.network.start(machine, sentinel));
        }

        let whole_group = format!("slaves={},sentinels={sentinel_count}", group.servers.len() - 1);
        for sentinel in &group.sentinels {
            eventually(PATIENCE, || sentinel.connect().run("INFO sentinel").text().contains(&whole_group));
        }

        group
    }

    /// The address of a machine's server, as REPLICAOF takes it.
    pub fn host_and_port(&self, machine: usize) -> String {
        let address = Network::address(machine, &self.servers[machine]);

        format!("{} {}", address.ip(), address.port())
    }

    /// The machine whose server is the primary, according to the Sentinel of machine `asked`. `None` if that Sentinel
    /// does not answer within a second.
    pub fn primary_according_to(&self, asked: usize) -> Option<usize> {
        let mut client = self.sentinels[asked].try_connect().ok()?;
        client.set_patience(Duration::from_secs(1));

        let address = client.try_cmd(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "primary"]).ok()?;
        let port = address.array()[1].text();

        self.servers.iter().position(|server| server.port().to_string() == port)
    }

    /// Waits until the Sentinel of machine `asked` names another primary than that of machine `old`, and returns its machine.
    ///
    /// # Panics
    /// If that takes more than a minute.
    #[track_caller]
    pub fn wait_for_successor(&self, old: usize, asked: usize) -> usize {
        eventually(PATIENCE, || self.primary_according_to(asked).filter(|primary| *primary != old))
    }

    /// Sends a plain SENTINEL FAILOVER to the Sentinel of machine `asked`, until it accepts that.
    ///
    /// # Panics
    /// If it finds no replica to promote within a minute.
    #[track_caller]
    pub fn begin_failover(&self, asked: usize) {
        eventually(PATIENCE, || !self.sentinels[asked].connect().run("SENTINEL FAILOVER primary").is_error());
    }
}

impl Builder {
    /// Starts a Sentinel, without the module, that monitors `primary` with a quorum of 1.
    #[must_use]
    pub fn sentinel_of(mut self, primary: &Server) -> Self {
        self.is_sentinel = true;
        self.needs_login = false;
        self.configs.clear();
        let sentinel = self
            .without_module()
            .config("bind", "127.0.0.1")
            .config("sentinel monitor", format!("primary 127.0.0.1 {} 1", primary.port()))
            .config("sentinel down-after-milliseconds", "primary 200")
            .config("sentinel failover-timeout", "primary 2000");

        if !login::is_needed(primary.port()) {
            return sentinel;
        }
        sentinel
            .config("sentinel auth-user", format!("primary {}", login::USER))
            .config("sentinel auth-pass", format!("primary {}", login::PASSWORD))
    }
}
