//! Switches the terminal to raw mode and its alternate screen, and restores it afterwards.

use std::io;
use std::thread;

use nix::sys::signal::{Signal, raise};
use nix::unistd::{getpgrp, tcgetpgrp};
use ratatui::crossterm::event::{self, Event};
use ratatui::crossterm::execute;
use ratatui::crossterm::terminal::{Clear, ClearType};
use ratatui::{DefaultTerminal, Frame};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The terminal in full-screen mode. It is restored when this is dropped, and also by a panic.
pub(crate) struct FullScreen {
    terminal: DefaultTerminal,
}

impl FullScreen {
    pub(crate) fn enter() -> io::Result<Self> {
        Ok(Self { terminal: init_terminal()? })
    }

    pub(crate) fn draw(&mut self, render: impl FnOnce(&mut Frame)) -> io::Result<()> {
        self.terminal.draw(render)?;
        Ok(())
    }

    /// Handles Ctrl-Z: restores the terminal and stops this process. Returns to full-screen mode when it is continued.
    pub(crate) fn suspend(&mut self) -> io::Result<()> {
        self.terminal.show_cursor()?;
        ratatui::try_restore()?;
        raise(Signal::SIGSTOP)?;

        self.terminal = init_terminal()?;
        Ok(())
    }
}

fn init_terminal() -> io::Result<DefaultTerminal> {
    // A background job waits for `fg`, or it would disturb the program that is using the terminal.
    while !is_in_foreground() {
        raise(Signal::SIGSTOP)?;
    }

    let terminal = ratatui::try_init()?;

    // Some terminals keep the earlier contents of the alternate screen.
    execute!(io::stdout(), Clear(ClearType::All))?;
    Ok(terminal)
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        // These fail if the terminal has closed, and then no error can be shown either.
        let _ = self.terminal.show_cursor();
        let _ = ratatui::try_restore();
    }
}

fn is_in_foreground() -> bool {
    // Without a controlling terminal, there is no job control.
    tcgetpgrp(io::stdout()).map_or(true, |group| group == getpgrp())
}

/// Reads keys and resize events on a thread. The channel closes when the terminal can't be read any more.
pub(crate) fn events() -> UnboundedReceiver<Event> {
    let (sender, receiver) = unbounded_channel();

    thread::spawn(move || {
        while let Ok(event) = event::read() {
            if sender.send(event).is_err() {
                return;
            }
        }
    });

    receiver
}
