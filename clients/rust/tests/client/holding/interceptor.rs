//! A proxy that keeps one request back, so that it arrives after the client has given up its connection.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

pub(super) struct Interceptor {
    pub(super) url: String,
    wanted: Arc<Mutex<Option<Wanted>>>,
    pub(super) caught: Receiver<Late>,
}

struct Wanted {
    command: &'static str,
    fault: Fault,
}

/// What becomes of the client's side of the connection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Closed,
    Silent,
}

pub(super) struct Late {
    request: Vec<u8>,
    server: TcpStream,
}

impl Interceptor {
    pub(super) fn new(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("redis://{}", listener.local_addr().unwrap());
        let wanted = Arc::new(Mutex::new(None));
        let (catches, caught) = channel();

        let shared = wanted.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(target) else { return };
                let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
                std::thread::spawn(move || std::io::copy(&mut from, &mut to));

                let (wanted, catches) = (shared.clone(), catches.clone());
                std::thread::spawn(move || Self::carry_requests(client, server, &wanted, &catches));
            }
        });
        Self { url, wanted, caught }
    }

    /// Keeps the next request with this command back, and closes the client's side of its connection.
    pub(super) fn intercept(&self, command: &'static str) {
        self.intercept_with(command, Fault::Closed);
    }

    pub(super) fn intercept_with(&self, command: &'static str, fault: Fault) {
        *self.wanted.lock().unwrap() = Some(Wanted { command, fault });
    }

    fn carry_requests(
        mut client: TcpStream,
        mut server: TcpStream,
        wanted: &Mutex<Option<Wanted>>,
        catches: &Sender<Late>,
    ) {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            let request = &buffer[..length];
            let is_wanted = |wanted: &mut Wanted| String::from_utf8_lossy(request).contains(wanted.command);

            if let Some(Wanted { fault, .. }) = wanted.lock().unwrap().take_if(is_wanted) {
                if fault == Fault::Closed {
                    client.shutdown(Shutdown::Both).unwrap();
                }
                return catches.send(Late { request: request.to_vec(), server }).unwrap();
            }
            let _ = server.write_all(request);
        }
        let _ = server.shutdown(Shutdown::Both);
    }
}

impl Late {
    pub(super) fn deliver_and_close(mut self) {
        self.server.write_all(&self.request).unwrap();
        self.server.shutdown(Shutdown::Write).unwrap();
    }
}
