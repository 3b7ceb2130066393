//! A job that renews a default lease and its twin until the run ends.
//!
//! Both renewals go to the same server in one pipeline, and are repeated until both have succeeded. So the two locks have the
//! same timing, and only the module's answers can make a difference.

use std::thread;
use std::time::Duration;

use redislock_testkit::{Reply, eventually};

use super::connection::Connection;
use super::verdict::{Answer, Locks, TTL, TTL_MILLIS, Tenure};
use crate::group::Group;
use crate::history::{At, Event, Request, Verb};
use crate::stage::Stage;

pub(super) const JOBS: usize = 20;

/// The client libraries renew after a third of the TTL.
pub(super) const RENEWAL_INTERVAL: Duration = TTL.checked_div(3).expect("3 is not 0");

/// The earliest first renewal. The lease file keeps a lease only if it is renewed at an age above a second.
const FIRST_RENEWAL: Duration = Duration::from_millis(1_500);

/// The least time from one attempt to renew to the next.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a new group may take to grant its first lock.
const START: Duration = Duration::from_secs(60);

/// The usual renewal of a `SET NX` lock. It also returns how many milliseconds were left.
const RENEW_TWIN: &str = "
    if redis.call('GET', KEYS[1]) ~= ARGV[1] then return false end
    local left = redis.call('PTTL', KEYS[1])
    redis.call('PEXPIRE', KEYS[1], ARGV[2])
    return left";

/// The key of a job's lease. The hash tag puts it on the primary that the faults hit.
pub(super) fn key_of(job: usize) -> String {
    format!("{{t}}job:{job}")
}

pub(super) struct Job<'s> {
    stage: &'s Stage,
    group: &'s Group,
    index: usize,
    connection: Connection<'s>,
    locks: Locks,
    /// The requests for the lease.
    events: Vec<Event>,
}

impl<'s> Job<'s> {
    /// Acquires both locks.
    pub(super) fn start(stage: &'s Stage, group: &'s Group, index: usize) -> Self {
        let mut client = group.members[0].connect();
        let request = request(Verb::Acquire, index);

        let (sent, reply) = eventually(START, || {
            let sent = stage.now();
            let reply = client.cmd(&request.words());
            matches!(reply, Reply::Int(_)).then_some((sent, reply))
        });
        client
            .cmd(&["SET", &twin_key_of(index), &request.owner, "NX", "PX", &TTL_MILLIS.to_string()])
            .assert_ok();

        let grant =
            Event { client: index, request, sent, ended: stage.now(), reply: Some(reply), ignored: false };
        let locks = Locks { key: key_of(index), lease: Tenure::since(sent), twin: Tenure::since(sent) };

        Self { stage, group, index, connection: Connection::new(stage, 0), locks, events: vec![grant] }
    }

    /// Renews until the run ends, or both locks are lost.
    pub(super) fn run(mut self) -> (Locks, Vec<Event>) {
        // Every second job asks the voters before each renewal. The others stay with their server until it fails them.
        let follows_voters = self.index.is_multiple_of(2);
        let mut has_failed = false;

        // The renewals are spread evenly, so a fault finds leases of every age.
        let phase = RENEWAL_INTERVAL.mul_f64(self.index as f64 / JOBS as f64);
        let mut due = self.stage.now() + FIRST_RENEWAL + phase;

        while self.sleep_until(due) && (self.locks.lease.is_held() || self.locks.twin.is_held()) {
            if follows_voters || has_failed {
                self.connection.move_to(self.group.primary(0));
            }

            let sent = self.stage.now();
            has_failed = self.renew(sent).contains(&Answer::Failed);
            due = sent + if has_failed { RETRY_INTERVAL } else { RENEWAL_INTERVAL };
        }

        (self.locks, self.events)
    }

    /// Returns `false` if the run ends first.
    fn sleep_until(&self, due: At) -> bool {
        while self.stage.now() < due && !self.stage.is_over() {
            thread::sleep(due.saturating_sub(self.stage.now()).min(RETRY_INTERVAL));
        }

        !self.stage.is_over()
    }

    /// Renews the locks that are still held, and returns their answers.
    fn renew(&mut self, sent: At) -> Vec<Answer> {
        let renewal = request(Verb::Renew, self.index);
        let twin_renewal =
            ["EVAL", RENEW_TWIN, "1", &twin_key_of(self.index), &renewal.owner, &TTL_MILLIS.to_string()]
                .map(str::to_owned);

        let mut commands = Vec::new();
        commands.extend(self.locks.lease.is_held().then(|| renewal.words()));
        commands.extend(self.locks.twin.is_held().then(|| twin_renewal.to_vec()));

        let mut replies = self.connection.send(&commands).unwrap_or_default().into_iter();
        let ended = self.stage.now();
        let mut answers = Vec::new();

        if self.locks.lease.is_held() {
            let reply = replies.next();
            let answer = answer_of(reply.as_ref(), |_token| None);
            self.locks.lease.note(sent, ended, answer);
            answers.push(answer);

            // The job has given its lease up if the token comes too late, so the history must not show it as renewed.
            let reply = reply.filter(|reply| self.locks.lease.is_held() || !matches!(reply, Reply::Int(_)));
            self.events.push(Event {
                client: self.index,
                request: renewal,
                sent,
                ended,
                reply,
                ignored: false,
            });
        }

        if self.locks.twin.is_held() {
            let answer = answer_of(replies.next().as_ref(), |left| {
                u64::try_from(left).ok().map(Duration::from_millis)
            });
            self.locks.twin.note(sent, ended, answer);
            answers.push(answer);
        }

        answers
    }
}

fn request(verb: Verb, job: usize) -> Request {
    Request { ttl: TTL_MILLIS, ..Request::new(verb, &[&key_of(job)], format!("job{job}")) }
}

fn twin_key_of(job: usize) -> String {
    format!("{}:twin", key_of(job))
}

/// `time_left` reads the number with which a renewal succeeds.
fn answer_of(reply: Option<&Reply>, time_left: fn(i64) -> Option<Duration>) -> Answer {
    match reply {
        Some(Reply::Int(number)) => Answer::Renewed { left_on_server: time_left(*number) },
        Some(Reply::Nil) => Answer::NotHeld,
        _ => Answer::Failed,
    }
}
