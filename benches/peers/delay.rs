//! A link with a delay: `delay PORT SERVER_PORT MICROSECONDS` forwards TCP on loopback, so much later in each direction.
//!
//! It needs no crate, so run.sh builds it with `rustc` alone. Event loops round their timers to milliseconds, which is as
//! much as the delay itself. So it uses threads.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

/// Bytes on their way. No bytes stand for the end of the connection.
struct Packet {
    sent: Instant,
    bytes: Vec<u8>,
    to: Arc<TcpStream>,
}

fn main() -> std::io::Result<()> {
    let numbers: Vec<u16> = std::env::args().skip(1).map(|word| word.parse().expect("a number")).collect();
    let [port, server_port, micros] = numbers[..] else {
        panic!("usage: delay PORT SERVER_PORT MICROSECONDS");
    };

    let delay = Duration::from_micros(micros.into());
    let (link, packets) = channel();
    thread::spawn(move || deliver(&packets, delay));

    for client in TcpListener::bind(("127.0.0.1", port))?.incoming() {
        let client = Arc::new(client?);
        let server = Arc::new(TcpStream::connect(("127.0.0.1", server_port))?);

        for (from, to) in [(client.clone(), server.clone()), (server, client)] {
            to.set_nodelay(true)?;

            let link = link.clone();
            thread::spawn(move || {
                // Over a network, TCP's handshake takes a round trip.
                thread::sleep(2 * delay);
                receive(&from, &to, &link);
            });
        }
    }

    Ok(())
}

fn receive(mut from: &TcpStream, to: &Arc<TcpStream>, link: &Sender<Packet>) {
    let mut buffer = [0; 16 * 1024];

    loop {
        let length = from.read(&mut buffer).unwrap_or(0);
        let packet = Packet { sent: Instant::now(), bytes: buffer[..length].to_vec(), to: to.clone() };

        if link.send(packet).is_err() || length == 0 {
            return;
        }
    }
}

/// All packets have the same delay, so they are due in the order in which they come.
fn deliver(packets: &Receiver<Packet>, delay: Duration) {
    for packet in packets {
        thread::sleep(delay.saturating_sub(packet.sent.elapsed()));

        if packet.bytes.is_empty() || (&*packet.to).write_all(&packet.bytes).is_err() {
            let _ = packet.to.shutdown(Shutdown::Both);
        }
    }
}
