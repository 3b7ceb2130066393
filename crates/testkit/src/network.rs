//! Machines on loopback, between which a test can drop all traffic.
//!
//! A server still listens on `127.0.0.1:PORT`, where a test always reaches it. Other servers know it as
//! `127.0.1.N:PORT`, where a relay listens. The server's own connections come from `127.0.2.N`. That tells a relay their
//! machine, and it passes them on from `127.0.1.N`. So servers see one address for each machine.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{AddressFamily, SocketType, bind, connect, socket};

use crate::builder::Builder;
use crate::server::Server;

/// The third byte of the address under which a machine is known.
const PUBLIC: u8 = 1;

/// The third byte of the address from which its servers connect.
const OUTGOING: u8 = 2;

/// How much higher the port of a cluster's bus is.
const CLUSTER_BUS: u16 = 10_000;

/// A network of machines, which are numbered from 0.
///
/// The address of a server that is down accepts connections, and closes them at once.
#[derive(Debug, Default)]
pub struct Network {
    switch: Arc<Switch>,
    relays: Mutex<Vec<SocketAddr>>,
}

impl Network {
    /// Starts a server, a Sentinel or a node of a cluster on a machine. CLUSTER MEET needs its [`address`](Self::address).
    ///
    /// # Panics
    /// If the server fails to start, or its address is in use.
    #[track_caller]
    pub fn start(&self, machine: usize, settings: Builder) -> Server {
        let outgoing = ip_of(machine, OUTGOING);

        // Redis 6.2 connects from the first address that it binds.
        let mut settings =
            settings.config("bind", format!("{outgoing} 127.0.0.1")).config("protected-mode", "no");
        if !settings.version.is_redis_6() {
            settings = settings.config("bind-source-addr", outgoing);
        }
        if settings.is_sentinel {
            settings = settings.config("sentinel announce-ip", ip_of(machine, PUBLIC));
        }

        let is_cluster_node = settings.configs.iter().any(|(name, _)| name == "cluster-enabled");
        if is_cluster_node {
            settings = settings.config("cluster-announce-ip", ip_of(machine, PUBLIC));
        }

        let server = settings.start();
        self.start_relay(machine, server.port());
        if is_cluster_node {
            self.start_relay(machine, server.port() + CLUSTER_BUS);
        }

        server
    }

    #[track_caller]
    fn start_relay(&self, machine: usize, port: u16) {
        let address = SocketAddr::from((ip_of(machine, PUBLIC), port));
        let listener = TcpListener::bind(address).expect("the machine's address is free");
        self.relays.lock().expect("nobody panics with it").push(address);

        let server = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let relay = Relay { switch: Arc::clone(&self.switch), machine, server };
        thread::spawn(move || relay.accept(&listener));
    }

    /// Where the other machines reach a server of this machine.
    pub fn address(machine: usize, server: &Server) -> SocketAddr {
        SocketAddr::from((ip_of(machine, PUBLIC), server.port()))
    }

    /// Silently cuts these machines off from all others, in place of an earlier partition. They still reach each other.
    ///
    /// A client that uses their [`address`](Self::address) is cut off from them, too. [`Server::connect`] still works.
    pub fn partition(&self, machines: &[usize]) {
        self.switch.state().cut_off = machines.to_vec();
        self.switch.changed.notify_all();
    }

    /// Ends the partition. Connections from before it deliver what was sent meanwhile, as TCP does.
    pub fn heal(&self) {
        self.partition(&[]);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.switch.state().has_ended = true;
        self.heal();

        // Unblock the accepting threads, so that they exit.
        for address in self.relays.get_mut().expect("nobody panics with it") {
            let _ = TcpStream::connect(*address);
        }
    }
}

fn ip_of(machine: usize, subnet: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, subnet, u8::try_from(machine + 1).expect("at most 255 machines"))
}

/// The machine from which a connection comes; `None` for a client.
fn machine_of(source: IpAddr) -> Option<usize> {
    match source {
        IpAddr::V4(ip) if ip.octets()[2] == OUTGOING => Some(usize::from(ip.octets()[3]) - 1),
        _ => None,
    }
}

/// What all relays share.
#[derive(Debug, Default)]
struct Switch {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    cut_off: Vec<usize>,
    has_ended: bool,
}

impl Switch {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics with it")
    }
}

/// Passes connections on to one server.
#[derive(Clone)]
struct Relay {
    switch: Arc<Switch>,
    machine: usize,
    server: SocketAddr,
}

impl Relay {
    fn accept(&self, listener: &TcpListener) {
        for client in listener.incoming().flatten() {
            if self.switch.state().has_ended {
                return;
            }

            let relay = self.clone();
            thread::spawn(move || {
                let _ = relay.serve(&client);
                // Closing is not enough: a child that another thread has just forked would keep the connection open.
                let _ = client.shutdown(Shutdown::Both);
            });
        }
    }

    fn serve(&self, client: &TcpStream) -> io::Result<()> {
        let source = machine_of(client.peer_addr()?.ip());

        // In a real partition this connection would not have been made, so nothing of it may arrive.
        if self.is_cut_off_from(source, &self.switch.state()) {
            self.wait_for_route(source);
            return Ok(());
        }

        let server =
            connect_from(source.map_or(Ipv4Addr::LOCALHOST, |source| ip_of(source, PUBLIC)), self.server)?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;

        thread::scope(|scope| {
            scope.spawn(|| self.forward(source, client, &server));
            self.forward(source, &server, client);
        });
        Ok(())
    }

    /// Forwards one direction of a connection, and then its end.
    fn forward(&self, source: Option<usize>, mut from: &TcpStream, mut to: &TcpStream) {
        let mut buffer = [0; 16 * 1024];

        loop {
            let length = match from.read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result.unwrap_or(0),
            };
            self.wait_for_route(source);

            if length == 0 || to.write_all(&buffer[..length]).is_err() {
                let _ = to.shutdown(Shutdown::Write);
                return;
            }
        }
    }

    fn wait_for_route(&self, source: Option<usize>) {
        let is_cut_off = |state: &mut State| self.is_cut_off_from(source, state);

        drop(self.switch.changed.wait_while(self.switch.state(), is_cut_off));
    }

    fn is_cut_off_from(&self, source: Option<usize>, state: &State) -> bool {
        state.cut_off.contains(&self.machine) != source.is_some_and(|source| state.cut_off.contains(&source))
    }
}

fn connect_from(source: Ipv4Addr, target: SocketAddr) -> io::Result<TcpStream> {
    let stream = socket(AddressFamily::INET, SocketType::STREAM, None)?;
    fcntl_setfd(&stream, FdFlags::CLOEXEC)?;

    bind(&stream, &SocketAddr::from((source, 0)))?;
    connect(&stream, &target)?;

    Ok(stream.into())
}
