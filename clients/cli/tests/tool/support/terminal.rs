//! An interactive shell at a pseudo terminal.

use std::io::{Read, Write};
use std::num::NonZero;
use std::path::Path;
use std::process::Child;
use std::sync::{Arc, Mutex};

use pty_process::blocking::{Command, Pty, open};
use redislock_testkit::Server;

use super::wait_until;

/// What a person has before them: keys go in, and text comes out. `redislock` is there as a command.
pub(crate) struct Terminal {
    pty: Arc<Pty>,
    shell: Child,
    seen: Arc<Mutex<String>>,
    /// What the text makes of a screen, for programs that move the cursor.
    screen: Arc<Mutex<vt100::Parser>>,
}

impl Terminal {
    /// Opens one in this folder.
    pub(crate) fn new(server: &Server, dir: &Path) -> Self {
        let (pty, terminal) = open().unwrap();
        let program = Path::new(env!("CARGO_BIN_EXE_redislock"));
        let path = format!("{}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap());
        let shell =
            Command::new("bash").args(["--norc", "--noprofile", "--noediting", "-i"]).current_dir(dir);
        let shell = shell.env("REDISLOCK_NODES", server.url()).env("PATH", path).env("TERM", "dumb");
        let shell = shell.env("LC_ALL", "C").env("PS1", "ready> ").spawn(terminal).unwrap();
        let terminal = Self { pty: Arc::new(pty), shell, seen: Arc::default(), screen: Arc::default() };
        let (pty, seen, screen) = (terminal.pty.clone(), terminal.seen.clone(), terminal.screen.clone());
        std::thread::spawn(move || {
            let mut bytes = [0; 1024];
            while let Ok(length @ 1..) = (&*pty).read(&mut bytes) {
                screen.lock().unwrap().process(&bytes[..length]);
                seen.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..length]));
            }
        });
        terminal.wait_for("ready> ");
        // What is typed would pass for an answer. The server of a busy machine needs time.
        terminal.enter("stty -echo; alias redislock='redislock --node-timeout 5s'");
        terminal.wait_for("ready> ");
        terminal
    }

    /// Presses keys: `\x03` is Ctrl-C, `\x1a` Ctrl-Z.
    pub(crate) fn press(&self, keys: &str) {
        (&*self.pty).write_all(keys.as_bytes()).unwrap();
    }

    pub(crate) fn enter(&self, line: &str) {
        self.press(&format!("{line}\n"));
    }

    /// Changes its size, as a window does.
    pub(crate) fn resize(&self, columns: u16, rows: u16) {
        // The screen comes first: the program draws for the new size at once, and later only what changes.
        let [height, width] = [rows, columns].map(|size| NonZero::new(size).unwrap());
        self.screen.lock().unwrap().screen_mut().set_size(height, width);
        self.pty.resize(pty_process::Size::new(rows, columns)).unwrap();
    }

    pub(crate) fn screen(&self) -> String {
        self.screen.lock().unwrap().screen().contents()
    }

    /// Waits until this text stands on the screen.
    pub(crate) fn wait_to_show(&self, text: &str) {
        wait_until(&format!("{text:?} on the screen"), || self.screen().contains(text));
    }

    /// Waits for this text, and forgets all up to it.
    pub(crate) fn wait_for(&self, text: &str) {
        wait_until(&format!("{text:?} on the terminal, which shows {:?}", self.seen), || {
            let mut seen = self.seen.lock().unwrap();
            let found = seen.find(text).map(|start| start + text.len());
            found.map(|end| seen.drain(..end)).is_some()
        });
    }

    /// Whether this text has come since the one that was waited for last.
    pub(crate) fn shows(&self, text: &str) -> bool {
        self.seen.lock().unwrap().contains(text)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the terminal shows {}", self.screen());
        }
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}
