//! Sends a request through a mailbox, and presents it to the history checker as a blocking request.

use std::io;
use std::time::Duration;

use redislock_testkit::{Client, Reply};

use crate::history::{At, Request, Verb};
use crate::stage::Stage;

/// The longest time for which LOCK.NEXT blocks.
const LONGEST_READ: Duration = Duration::from_secs(2);

/// The id of the only request of a mailbox.
const ID: i64 = 1;

/// The result of a request.
pub(crate) struct Answer {
    /// The reply that the request would have got if it had blocked.
    pub(crate) reply: Reply,
    pub(crate) lease: Option<Lease>,
}

/// The lease of a grant. It is valid for `millis` from when the LOCK.NEXT that returned it was sent.
pub(crate) struct Lease {
    pub(crate) read_sent: At,
    pub(crate) millis: u64,
    pub(crate) token: i64,
}

/// Sends the request through a new mailbox, and waits for its outcome. After an error, the request may or may not
/// have been granted.
pub(crate) fn ask(
    client: &mut Client,
    request: &Request,
    stage: &Stage,
    patience: Duration,
) -> io::Result<Answer> {
    client.set_patience(patience + LONGEST_READ);
    let created = client.try_cmd(&["LOCK.NEXT", "NEW", "0"])?;
    let Reply::Array(parts) = &created else { return Ok(Answer { reply: created, lease: None }) };
    let mailbox = parts[0].text();

    let mut words = request.words();
    words.extend(["VIA".to_owned(), mailbox.to_owned(), ID.to_string()]);
    let mut answer = Answer { reply: client.try_cmd(&words)?, lease: None };

    if matches!(&answer.reply, Reply::Simple(text) if text == "PENDING") {
        let limit = stage.now() + patience + Duration::from_millis(request.wait.unwrap_or(0));
        answer = read_outcome(client, mailbox, request, stage, limit)?;
    }

    client.try_cmd(&["LOCK.NEXT", mailbox, "0", "CLOSE"])?;
    Ok(answer)
}

fn read_outcome(
    client: &mut Client,
    mailbox: &str,
    request: &Request,
    stage: &Stage,
    limit: At,
) -> io::Result<Answer> {
    loop {
        let read_sent = stage.now();
        if read_sent > limit {
            return Err(io::ErrorKind::TimedOut.into());
        }

        let read = client.try_cmd(&["LOCK.NEXT", mailbox, "0", "WAIT", "0"])?;
        if read.is_error() {
            return Err(io::Error::other(read.error().to_owned()));
        }
        let Some(outcome) = read.array()[2].array().first().map(Reply::array) else { continue };
        assert_eq!(outcome[0].int(), ID, "an outcome of another mailbox: {read:?}");

        return match outcome[1].text() {
            "granted" => Ok(granted(request, outcome, read_sent)),
            "refused" => Ok(Answer { reply: Reply::Nil, lease: None }),
            // The owner did hold the lock for a while, so treat this as a lost reply, not as a refusal.
            _ if outcome[2].text().contains("lease ended") => {
                Err(io::Error::other(outcome[2].text().to_owned()))
            }
            _ => Ok(Answer { reply: Reply::Error(outcome[2].text().to_owned()), lease: None }),
        };
    }
}

fn granted(request: &Request, outcome: &[Reply], read_sent: At) -> Answer {
    let (token, holds) = (outcome[2].int(), outcome[3].int());
    let millis = u64::try_from(outcome[4].int()).expect("a lease is not negative");

    let reply = match request.verb {
        Verb::Reenter(_) => Reply::Array(vec![Reply::Int(holds), Reply::Int(token)]),
        _ => Reply::Int(token),
    };
    Answer { reply, lease: Some(Lease { read_sent, millis, token }) }
}
