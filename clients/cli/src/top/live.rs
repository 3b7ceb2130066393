//! The interactive `top`.
//!
//! One loop polls the servers, and another draws and reads the keyboard. They run concurrently and talk over channels,
//! so that a slow server does not delay the reaction to a key.

use std::time::Duration;

use nix::sys::signal::Signal;
use ratatui::crossterm::event::Event;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, timeout_at};

use super::draw::draw;
use super::grant::Grant;
use super::poller::{Poller, Window};
use super::screen::{Action, Screen};
use super::terminal::{self, FullScreen};
use super::view::{LockId, Node, OpenLock, View};
use crate::client::Client;
use crate::exit::{End, Failure};
use crate::signals::Signals;

const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// How long one poll may scan the keys. The limit leaves a server with many keys time for its other clients.
const SCAN_BUDGET: Duration = Duration::from_millis(30);

/// A message from the user interface to the polling loop.
enum Request {
    SetOpenLock(Option<LockId>),
    Revoke(Grant),
}

/// A message from the polling loop to the user interface.
enum Update {
    Nodes(Vec<Node>),
    Lock(OpenLock),
    Message(String),
}

pub(crate) async fn run(client: &Client, interval: Duration, signals: &Signals) -> Result<End, Failure> {
    let (request_sender, requests) = unbounded_channel();
    let (update_sender, updates) = unbounded_channel();

    tokio::select! {
        end = run_interface(request_sender, updates, signals) => end,
        () = poll_servers(client, interval.max(MIN_INTERVAL), requests, update_sender) => Ok(End::Code(0)),
    }
}

/// Polls once in each interval, and serves requests in between. Returns when the user interface has ended.
async fn poll_servers(
    client: &Client,
    interval: Duration,
    mut requests: UnboundedReceiver<Request>,
    updates: UnboundedSender<Update>,
) {
    let mut poller = Poller::new(client, Window::LastMinute);
    let mut open_lock: Option<LockId> = None;
    let send = |update| _ = updates.send(update);

    loop {
        let next_poll = Instant::now() + interval;
        send(Update::Nodes(poller.poll(SCAN_BUDGET).await));

        // The open lock is fetched after the poll, and again after each request.
        loop {
            if let Some(id) = &open_lock {
                send(Update::Lock(poller.fetch_lock(id).await));
            }

            let Ok(request) = timeout_at(next_poll, requests.recv()).await else { break };
            match request {
                Some(Request::SetOpenLock(id)) => open_lock = id,
                Some(Request::Revoke(grant)) => send(Update::Message(grant.revoke(client).await)),
                None => return,
            }
        }
    }
}

/// Redraws the screen after each key, signal and update, until the user quits.
async fn run_interface(
    requests: UnboundedSender<Request>,
    mut updates: UnboundedReceiver<Update>,
    signals: &Signals,
) -> Result<End, Failure> {
    let mut terminal = FullScreen::enter()?;
    let mut events = terminal::events();

    let mut view = View::default();
    let mut screen = Screen::default();
    let send = |request| _ = requests.send(request);

    loop {
        terminal.draw(|frame| draw(frame, &view, &screen))?;

        tokio::select! {
            event = events.recv() => match handle_event(event, &mut screen, &view) {
                Action::Nothing => {}
                Action::Quit => return Ok(End::Code(0)),
                Action::Interrupt => return Ok(End::Signal(Signal::SIGINT)),
                Action::Suspend => terminal.suspend()?,
                Action::Open(id) => send(Request::SetOpenLock(id)),
                Action::Revoke(grant) => send(Request::Revoke(grant)),
            },

            received = signals.next() => {
                if !received.is_stop() {
                    return Ok(End::Signal(received.signal));
                }
                terminal.suspend()?;
            }

            Some(update) = updates.recv() => match update {
                Update::Nodes(nodes) => view.nodes = nodes,
                Update::Lock(lock) => view.open_lock = Some(lock),
                Update::Message(message) => screen.message = Some(message),
            },
        }
    }
}

fn handle_event(event: Option<Event>, screen: &mut Screen, view: &View) -> Action {
    match event {
        Some(Event::Key(key)) if key.is_press() => screen.press(key, view),
        // A resize, for example, needs only the redraw.
        Some(_) => Action::Nothing,
        // The terminal has closed.
        None => Action::Quit,
    }
}
