//! Waits for the lock of `exec` or `acquire`, and shows the progress.

mod chosen_owner;
mod refusal;

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use nix::sys::signal::{Signal, raise};
use tokio::time::sleep;

use crate::args::{Args, Request, Wait};
use crate::client::{Client, Error, Lock};
use crate::exit::{End, Failure, NOT_GRANTED};
use crate::output::Output;
use crate::signals::Signals;
use crate::wrong_nodes;

/// Most locks are granted within this time. So the checks that explain a longer wait begin only after it.
const USUAL_WAIT: Duration = Duration::from_millis(200);

/// Waits for the lock, and gives it to `work`. A signal ends the wait.
pub(crate) async fn with_lock(
    args: &Args,
    request: &Request,
    signals: &Signals,
    work: impl AsyncFn(Lock) -> Result<End, Failure>,
) -> Result<End, Failure> {
    loop {
        let client = Client::new(args)?;
        let outcome = tokio::select! {
            biased;
            never = warn_of_misconfigured_nodes(&client, request, args.output()) => match never {},
            outcome = attempt(&client, args, request, signals, &work) => outcome,
        };
        client.close().await;

        if let Some(end) = outcome? {
            return Ok(end);
        }

        // A stopped process can't use a lock. So its request has left the queue, and is sent again after SIGCONT.
        let _ = raise(Signal::SIGSTOP);
    }
}

/// Returns `None` if a stop signal, such as that of Ctrl-Z, has interrupted the wait.
async fn attempt(
    client: &Client,
    args: &Args,
    request: &Request,
    signals: &Signals,
    work: &impl AsyncFn(Lock) -> Result<End, Failure>,
) -> Result<Option<End>, Failure> {
    tokio::select! {
        lock = acquire(client, request, args) => work(lock?).await.map(Some),
        received = signals.next() => {
            if received.is_stop() { Ok(None) } else { Ok(Some(End::Signal(received.signal))) }
        }
    }
}

/// Without a warning, a majority of the other nodes would hide a misconfigured one until one more node fails.
/// This never returns, so that `select!` can run it alongside the real work.
async fn warn_of_misconfigured_nodes(client: &Client, request: &Request, output: Output) -> Infallible {
    for why in client.misconfigured_nodes(&request.exact_keys()[0]).await {
        output.warn(&why);
    }

    pending().await
}

async fn acquire(client: &Client, request: &Request, args: &Args) -> Result<Lock, Failure> {
    let waits = !matches!(request.wait(), Wait::UpTo(Duration::ZERO));

    let result = tokio::select! {
        biased;
        result = request_lock(client, request, args) => result,
        never = show_wait(client, request, args.output()), if waits => match never {},
        mistake = find_wrong_nodes(client), if client.node_count() > 1 => Err(mistake),
    };

    match result {
        Ok(lock) => Ok(lock),
        Err(failure) => Err(with_conflict_status(wrong_nodes::explain(client, failure).await, request)),
    }
}

/// Replicas among the nodes look like an outage, so the request would wait in vain. With the right nodes, this never returns.
async fn find_wrong_nodes(client: &Client) -> Failure {
    // A node may miss a check. So the check is repeated, but ever more rarely.
    let mut pause = USUAL_WAIT;

    loop {
        sleep(pause).await;
        pause = pause.saturating_mul(2);

        if let Err(mistake) = wrong_nodes::check(client).await {
            return mistake;
        }
    }
}

async fn request_lock(client: &Client, request: &Request, args: &Args) -> Result<Lock, Failure> {
    // Nobody else has a generated owner.
    let wait = match request.exact_owner() {
        Some(owner) => {
            // The check can wait for the servers, which must not hide a mistake.
            client.validate(request, args)?;
            chosen_owner::check(client, &request.exact_keys(), &owner, request.wait()).await?
        }
        None => request.wait(),
    };

    let error = match client.acquire(request, wait, args).await {
        Ok(lock) => return Ok(lock),
        Err(error) => error,
    };

    let is_held_by_others = matches!(error, Error::Refused { .. } | Error::TimedOut { .. });
    let mut failure = Failure::from(error);

    if is_held_by_others
        && args.output().reports(request.conflict_exit_code)
        && let Some(holders) = refusal::name_holders(client, &request.exact_keys()).await
    {
        failure.message = format!("{}. Held by {holders}", failure.message);
    }

    Err(failure)
}

/// If the lock was not granted, this names its keys, and applies `--conflict-exit-code`.
fn with_conflict_status(failure: Failure, request: &Request) -> Failure {
    if failure.code != NOT_GRANTED {
        return failure;
    }

    Failure::new(request.conflict_exit_code, format!("{}: {}", request.shown_keys(), failure.message))
}

/// Prints a warning if too few servers answer. Once enough do, it shows a spinner until this future is dropped.
async fn show_wait(client: &Client, request: &Request, output: Output) -> Infallible {
    sleep(USUAL_WAIT).await;

    if let Some(why) = client.outage(&request.exact_keys()[0]).await {
        output.warn(&format!(
            "the lock can't be requested because too few servers answer, trying again: {why}"
        ));

        while client.outage(&request.exact_keys()[0]).await.is_some() {
            sleep(Duration::from_secs(1)).await;
        }
    }

    let _spinner = spinner(&request.shown_keys());

    pending().await
}

/// The spinner is visible only on a terminal.
fn spinner(name: &str) -> ProgressBar {
    let mut spinner = ProgressBar::new_spinner().with_message(name.to_owned());

    if let Ok(style) = ProgressStyle::with_template("{spinner} waiting for {msg} ({elapsed})") {
        spinner = spinner.with_style(style);
    }

    spinner.enable_steady_tick(Duration::from_millis(200));
    spinner
}
