//! Slow commands. DEBUG SLEEP blocks the server as they do, but takes no processor time.
//!
//! A failover may close the connection, so no function here fails if its command does.

use std::io;
use std::thread;
use std::time::Duration;

use redislock_testkit::{Client, Server};

/// The pause between the commands of a series, in which the server answers its clients and its voters.
const GAP: Duration = Duration::from_millis(300);

/// How much longer than its length a command may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// Runs one command of this length.
pub(crate) fn stall(server: &Server, length: Duration) {
    let _ = connect(server, length).and_then(|mut client| client.try_cmd(&sleep_command(length)));
}

/// Runs so many commands, with a short pause after each.
pub(crate) fn series(server: &Server, commands: usize, length: Duration) {
    for _ in 0..commands {
        stall(server, length);
        thread::sleep(GAP);
    }
}

/// Runs two commands without a pause. The server's timers run between them, but it sends no reply. So the module sees two
/// short stalls, and the voters see a long one.
pub(crate) fn back_to_back(server: &Server, length: Duration) {
    let Ok(mut second) = connect(server, 2 * length) else { return };

    thread::scope(|scope| {
        scope.spawn(|| stall(server, length));

        thread::sleep(length / 2);
        let _ = second.try_cmd(&sleep_command(length));
    });
}

/// Returns a connection that the server has accepted.
fn connect(server: &Server, busy_for: Duration) -> io::Result<Client> {
    let mut client = server.try_connect()?;
    client.set_patience(busy_for + PATIENCE);
    client.try_cmd(&["PING"])?;

    Ok(client)
}

fn sleep_command(length: Duration) -> [String; 3] {
    ["DEBUG".to_owned(), "SLEEP".to_owned(), length.as_secs_f64().to_string()]
}
