//! The wait for a lock, and what the user sees of it.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use nix::sys::signal::{Signal, raise};
use tokio::time::sleep;

use crate::args::{Args, Request, Wait};
use crate::client::{Client, Lock};
use crate::exit::{End, Failure};
use crate::output::warn;
use crate::signals::Signals;

/// Waits for the lock, and gives it to `work`. A signal ends the wait.
pub(crate) async fn with_lock(
    args: &Args,
    request: &Request,
    signals: &Signals,
    work: impl AsyncFn(Lock) -> Result<End, Failure>,
) -> Result<End, Failure> {
    loop {
        let client = Client::new(args)?;
        let attempt = async {
            tokio::select! {
                lock = acquire(&client, request, args) => work(lock?).await.map(Some),
                received = signals.next() => Ok((!received.is_stop()).then_some(End::Signal(received.signal))),
            }
        };
        let outcome = tokio::select! {
            biased;
            never = show_rejections(&client, request, args.json) => match never {},
            outcome = attempt => outcome,
        };
        client.close().await;
        if let Some(end) = outcome? {
            return Ok(end);
        }
        // A stopped process can't use a lock. So its request has left the queue, and waits anew when the process goes on.
        let _ = raise(Signal::SIGSTOP);
    }
}

/// Names the nodes that will never vote. A quorum of the others would hide them until one more node fails.
async fn show_rejections(client: &Client, request: &Request, as_json: bool) -> Infallible {
    for why in client.rejections(&request.keys[0]).await {
        warn(as_json, &why);
    }
    pending().await
}

async fn acquire(client: &Client, request: &Request, args: &Args) -> Result<Lock, Failure> {
    let waits = !matches!(request.wait(), Wait::UpTo(Duration::ZERO));
    tokio::select! {
        biased;
        lock = client.acquire(request, args) => lock,
        never = show_wait(client, request, args.json), if waits => match never {},
    }
}

/// Shows what is waited for: first for the servers, if they are out of reach, and then for the lock.
async fn show_wait(client: &Client, request: &Request, as_json: bool) -> Infallible {
    // Most locks are free. Then no server need be asked whether it is there.
    sleep(Duration::from_millis(200)).await;
    if let Some(why) = client.outage(&request.keys[0]).await {
        warn(
            as_json,
            &format!("the lock can't be requested because too few servers answer, trying again: {why}"),
        );
        while client.outage(&request.keys[0]).await.is_some() {
            sleep(Duration::from_secs(1)).await;
        }
    }
    let _shown = spinner(&request.shown_keys());
    pending().await
}

/// What is shown on a terminal meanwhile; nothing elsewhere.
fn spinner(name: &str) -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} waiting for {msg} ({elapsed})");
    let spinner = ProgressBar::new_spinner().with_message(name.to_owned());
    let spinner = match style {
        Ok(style) => spinner.with_style(style),
        Err(_) => spinner,
    };
    spinner.enable_steady_tick(Duration::from_millis(200));
    spinner
}
