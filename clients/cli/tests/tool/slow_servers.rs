//! How long `exec` waits for a reply or a connection without `--node-timeout`.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::thread::{self, sleep};

use redislock_testkit::{Proxy, Server, eventually};

use crate::support::*;

/// Where a proxy sends the connections that it accepts, but never serves.
struct DeadEnd {
    listener: TcpListener,
    connections: Vec<TcpStream>,
}

impl DeadEnd {
    /// From now on, new connections through this proxy hang.
    fn behind(link: &Proxy) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        link.retarget(listener.local_addr().unwrap());

        Self { listener, connections: Vec::new() }
    }

    fn wait_for_connection(&mut self) {
        let (connection, _) = eventually(SOON, || self.listener.accept().ok());

        self.connections.push(connection);
    }
}

/// Serves one connection after a delay of three seconds.
fn relay_late(client: TcpStream, port: u16) {
    sleep(ms(3000));
    let Ok(server) = TcpStream::connect(("127.0.0.1", port)) else { return };

    thread::scope(|scope| {
        scope.spawn(|| io::copy(&mut &client, &mut &server));
        scope.spawn(|| io::copy(&mut &server, &mut &client));
    });
}

/// Runs `exec --nonblock` while the first connection through `link` hangs, and returns its exit status.
fn status_if_first_connection_hangs(url: &str, link: &Proxy, target: &Server) -> i32 {
    let mut dead_end = DeadEnd::behind(link);
    let mut job = exec(&[], &["--node", url, "--nonblock"], "exit 3").spawn().unwrap();

    dead_end.wait_for_connection();
    link.retarget(target.addr());

    end(&mut job)
}

#[test]
fn nonblock_gets_the_lock_although_its_first_connection_hangs() {
    let server = server();
    let link = Proxy::new(server.addr());

    assert_eq!(status_if_first_connection_hangs(&link.url(), &link, &server), 3);
}

#[test]
fn nonblock_gets_the_lock_although_its_first_connection_to_the_sentinel_hangs() {
    let server = server();
    let sentinel = sentinel(&server);
    let link = Proxy::new(sentinel.addr());
    let url = format!("redis-sentinel://{}/primary", link.addr());

    assert_eq!(status_if_first_connection_hangs(&url, &link, &sentinel), 3);
}

/// A name server that is down has this effect, or a handshake over a slow network. The limit of one connection is
/// that of a server near `maxclients`.
#[test]
fn a_job_starts_although_each_connection_takes_three_seconds() {
    concurrently([usize::MAX, 1], |connection_limit| {
        let server = server();
        let port = server.port();
        let gateway = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = gateway.local_addr().unwrap().to_string();

        thread::spawn(move || {
            for (earlier_connections, client) in gateway.incoming().flatten().enumerate() {
                if earlier_connections < connection_limit {
                    thread::spawn(move || relay_late(client, port));
                }
            }
        });

        let output = exec(&[], &["--node", &address, "--wait", "20s"], "exit 3").output().unwrap();

        assert_eq!(code(&output), 3, "{}", text(&output.stderr));
    });
}

/// With `appendfsync always`, each reply to a renewal waits for the disk.
#[test]
fn a_job_goes_on_while_its_only_server_replies_after_600_ms() {
    let server = server();
    let link = Proxy::new(server.addr());

    let mut call = exec(&[], &["--node", &link.url(), "--ttl", "8s"], "cat");
    let mut job = call.stdin(Stdio::piped()).spawn().unwrap();
    wait_until("the job has the lock", || is_locked(&server, "k"));

    link.delay_replies(ms(600));
    sleep(ms(8500));
    drop(job.stdin.take());

    assert_eq!(end(&mut job), 0);
    assert!(!is_locked(&server, "k"));
}

mod long_cells {
    use super::*;

    /// The renewal is due 8 seconds before the lease ends, and the job would get SIGTERM 2 seconds before.
    #[test]
    fn a_job_goes_on_if_new_connections_hang_for_four_seconds() {
        let server = server();
        let link = Proxy::new(server.addr());

        let mut call = exec(&[], &["--node", &link.url(), "--ttl", "12s"], "cat");
        let mut job = call.stdin(Stdio::piped()).spawn().unwrap();
        wait_until("the job has the lock", || is_locked(&server, "k"));
        let first_lease_end = lease_end(&server, "k");

        sleep_until(first_lease_end - ms(9000));
        let mut dead_end = DeadEnd::behind(&link);
        link.cut();

        // Each of them costs two seconds.
        dead_end.wait_for_connection();
        dead_end.wait_for_connection();
        link.retarget(server.addr());

        sleep_until(first_lease_end);
        drop(job.stdin.take());

        assert_eq!(end(&mut job), 0);
    }
}
