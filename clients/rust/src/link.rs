//! The way to one node: a shared connection, over which everything goes in order, and which comes back by itself.

use std::collections::HashMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use redis::{Cmd, PushInfo, PushKind, Value, cmd};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::coop::unconstrained;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::address::{Address, Place};
use crate::clock::Moment;
use crate::command::{Ask, Terms};
use crate::origin::origin;
use crate::releases::Releases;
use crate::thread::Thread;
use crate::votes::Vote;
use crate::wire::{Wire, at_once, failure};

/// How soon a broken connection is tried again, at most.
const FIRST_RECONNECT: Duration = Duration::from_millis(20);
const LONGEST_RECONNECT: Duration = Duration::from_secs(1);

/// How long a node that stopped answering keeps its connection. In that time it may be swapped in again, and answers
/// in order; after it the connection is taken for dead.
const SILENCE: Duration = Duration::from_secs(10);

/// What all links of a locker share.
pub(crate) struct Common {
    /// What the program calls itself, if not by the name of its file.
    pub(crate) program: Option<String>,
    pub(crate) node_timeout: Duration,
    pub(crate) connect_timeout: Duration,
    /// One permit for each request that may wait in a server at the same time.
    pub(crate) waits: Arc<Semaphore>,
    /// The id of the server that each node was last found to be. A server that is configured twice would otherwise
    /// vote twice, and two clients could each find a majority.
    pub(crate) servers: Mutex<HashMap<usize, String>>,
    pub(crate) nodes: usize,
    pub(crate) releases: Releases,
    pub(crate) thread: Thread,
    /// Told at every connection made or lost.
    pub(crate) changed: watch::Sender<()>,
}

impl Common {
    /// Who asks, as owners and connections are named after it.
    pub(crate) fn origin(&self) -> String {
        origin(self.program.as_deref())
    }
}

/// Why there is no answer.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) vote: Vote,
    /// Whether the request may have reached the node, or may yet.
    pub(crate) sent: bool,
}

impl Failure {
    fn unsent(vote: Vote) -> Self {
        Self { vote, sent: false }
    }
}

pub(crate) struct Link {
    pub(crate) index: usize,
    pub(crate) address: Address,
    pub(crate) common: Arc<Common>,
    state: Mutex<State>,
    /// Whose turn it is to send. While the first connection is being made, requests line up here, and a release that
    /// follows a request stays behind it.
    turn: tokio::sync::Mutex<()>,
    pub(crate) idle: Mutex<Vec<(Wire, UnboundedReceiver<PushInfo>)>>,
}

#[derive(Default)]
struct State {
    wire: Option<Wire>,
    /// Counts connections, so that an error of an old one does not end the new one.
    epoch: u64,
    /// Why there is no connection, once that is known. Until the first attempt has ended, calls wait for it.
    why: Option<Vote>,
    /// The node left a request unanswered, and nothing has come since: only a probe is sent.
    silent: bool,
    /// When the last answer came.
    heard: Option<Moment>,
    /// Whether somebody has asked for a connection yet. From then on a task makes one, and watches it.
    is_wanted: bool,
}

impl Link {
    pub(crate) fn new(index: usize, address: Address, common: Arc<Common>) -> Arc<Self> {
        Arc::new(Self {
            index,
            address,
            common,
            state: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            idle: Mutex::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the node is known to be out of reach at present.
    pub(crate) fn is_suspect(&self) -> bool {
        let state = self.state();
        state.silent || state.why.is_some()
    }

    /// Whether the node has answered something within this time.
    pub(crate) fn was_heard(&self, within: Duration) -> bool {
        self.state().heard.is_some_and(|heard| Moment::now().since(heard) < within)
    }

    /// The number of the present connection; `None` while there is none.
    pub(crate) fn epoch(&self) -> Option<u64> {
        let state = self.state();
        state.wire.as_ref().map(|_| state.epoch)
    }

    /// Sends commands in one piece and awaits their answers, no longer than `limit`. A node that is known to be out of
    /// reach costs nothing.
    pub(crate) async fn call(
        self: &Arc<Self>,
        limit: Duration,
        commands: impl FnOnce() -> Vec<Cmd>,
    ) -> Result<Vec<Value>, Failure> {
        if self.state().silent {
            return Err(Failure::unsent(Vote::Unreachable("has not answered lately".into())));
        }
        let sent = AtomicBool::new(false);
        let commands = || {
            sent.store(true, Ordering::Relaxed);
            commands()
        };
        match timeout(limit, self.exchange(commands)).await {
            Ok(answers) => answers,
            Err(_) => {
                self.left_unanswered(limit);
                Err(Failure { vote: Vote::silent(limit), sent: sent.into_inner() })
            }
        }
    }

    /// Sends commands, which are decided upon in the moment in which they are sent: whatever is decided later is sent
    /// later. The first poll sends them where there is a connection, and needs no timer.
    pub(crate) async fn exchange(
        self: &Arc<Self>,
        commands: impl FnOnce() -> Vec<Cmd>,
    ) -> Result<Vec<Value>, Failure> {
        let mut turn = Some(self.turn.lock().await);
        let (epoch, mut wire) = self.wire().await.map_err(Failure::unsent)?;
        let commands = commands();
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        // The first poll puts the commands in the connection's own queue; then it is the next one's turn. It must not
        // fail to do so only because this task has done much already.
        let mut sending = pin!(unconstrained(wire.send(&commands)));
        let answers = poll_fn(|context| {
            let progress = sending.as_mut().poll(context);
            turn = None;
            progress
        });
        match answers.await {
            Ok(answers) => {
                self.state().heard = Some(Moment::now());
                if self.has_left_primary(&answers) {
                    self.broken(epoch, Vote::Unreachable("is no longer the primary".into()));
                }
                Ok(answers)
            }
            Err(error) => {
                let vote = failure(error);
                self.broken(epoch, vote.clone());
                Err(Failure { vote, sent: true })
            }
        }
    }

    /// Asks for less than the owner has: a release, or a downgrade. Where the connection breaks it is asked again over
    /// the next one, for as long as the lease may run. Answers with what came of the first attempt.
    ///
    /// The commands are sent in this moment. That needs no timer, so dropping a guard does no work for its caller.
    pub(crate) fn insist(
        self: &Arc<Self>,
        terms: &Terms,
        ask: Ask,
    ) -> oneshot::Receiver<Result<Vec<Value>, Failure>> {
        let (link, until, commands) = (self.clone(), Moment::now().after(terms.ttl), terms.commands(ask));
        let exchange = move || {
            let (link, commands) = (link.clone(), commands.clone());
            at_once(async move { link.exchange(move || commands).await })
        };
        let mut changes = self.common.changed.subscribe();
        let mut under_way = exchange();
        let (first, answered) = oneshot::channel();
        self.common.releases.run(&terms.owner, Some(self.index), async move {
            let mut first = Some(first);
            while let Ok(outcome) = timeout(until.since(Moment::now()), under_way).await {
                let is_done = outcome.is_ok();
                if let Some(first) = first.take() {
                    let _ = first.send(outcome);
                }
                if is_done || timeout(until.since(Moment::now()), changes.changed()).await.is_err() {
                    return;
                }
                under_way = exchange();
            }
        });
        answered
    }

    /// Whether a primary found by Sentinel has said that it is none any more: then the Sentinels are to be asked again.
    fn has_left_primary(&self, answers: &[Value]) -> bool {
        matches!(self.address.place, Place::Sentinel(_))
            && answers.iter().any(|answer| match answer {
                Value::ServerError(error) => matches!(error.code(), "READONLY" | "UNBLOCKED" | "MASTERDOWN"),
                _ => false,
            })
    }

    /// The present connection. Waits for the first one, but for no later one.
    pub(crate) async fn wire(self: &Arc<Self>) -> Result<(u64, Wire), Vote> {
        let mut changes = self.common.changed.subscribe();
        loop {
            {
                let mut state = self.state();
                if !std::mem::replace(&mut state.is_wanted, true) {
                    tokio::spawn(connect_and_watch(Arc::downgrade(self)));
                }
                if let Some(wire) = &state.wire {
                    return Ok((state.epoch, wire.clone()));
                }
                if let Some(why) = &state.why {
                    return Err(why.clone());
                }
            }
            // The sender lives as long as this link.
            let _ = changes.changed().await;
        }
    }

    /// This connection has ended.
    fn broken(self: &Arc<Self>, epoch: u64, why: Vote) {
        let mut state = self.state();
        if state.epoch != epoch || state.wire.is_none() {
            return;
        }
        debug!(node = self.address.name, %why, "connection lost");
        state.wire = None;
        state.silent = false;
        state.why = Some(why);
        drop(state);
        tokio::spawn(connect_and_watch(Arc::downgrade(self)));
        self.common.changed.send_replace(());
    }

    /// A request was not answered within this time. A short lease gives up before the node timeout is over. The other
    /// locks use the same connection, so the node has the rest of that time for a sign of life.
    fn left_unanswered(self: &Arc<Self>, limit: Duration) {
        let rest = self.common.node_timeout.saturating_sub(limit);
        if rest.is_zero() {
            return self.fell_silent();
        }
        let link = self.clone();
        tokio::spawn(async move {
            if timeout(rest, link.exchange(|| vec![cmd("PING")])).await.is_err() {
                link.fell_silent();
            }
        });
    }

    /// The node answers nothing. The connection stays, since what was sent on it is executed in order, and a release
    /// that follows a late grant must come after it.
    fn fell_silent(self: &Arc<Self>) {
        let mut state = self.state();
        let Some(wire) = state.wire.clone() else {
            state.why.get_or_insert_with(|| Vote::Unreachable("no connection yet".into()));
            return;
        };
        if !std::mem::replace(&mut state.silent, true) {
            tokio::spawn(probe(Arc::downgrade(self), state.epoch, wire));
        }
    }

    pub(crate) async fn open(&self) -> Result<(Wire, UnboundedReceiver<PushInfo>), Vote> {
        let limit = self.common.connect_timeout;
        match timeout(limit, Wire::open(&self.address.place, limit, self.common.origin())).await {
            Ok(opened) => opened.map_err(failure),
            Err(_) => Err(Vote::Unreachable(format!("no connection within {limit:?}"))),
        }
    }

    /// Asks a new connection whether its server is another node under a second name.
    async fn check_identity(&self, wire: &mut Wire) -> Result<(), Vote> {
        if self.common.nodes == 1 || matches!(wire, Wire::Cluster(..)) {
            return Ok(());
        }
        let limit = self.common.connect_timeout;
        let info = match timeout(limit, wire.send(&[cmd("INFO").arg("server").take()])).await {
            Ok(answers) => answers.map_err(failure)?,
            Err(_) => return Err(Vote::silent(limit)),
        };
        let Some(id) = info.first().and_then(run_id) else {
            warn!(
                node = self.address.name,
                "INFO gives no server id: a node listed twice will not be noticed"
            );
            return Ok(());
        };
        let mut servers = self.common.servers.lock().unwrap_or_else(PoisonError::into_inner);
        if servers.iter().any(|(node, known)| *node != self.index && *known == id) {
            let message = "is the same server as another node: its vote counts once";
            warn!(node = self.address.name, "{message}");
            return Err(Vote::Rejected(message.into()));
        }
        servers.insert(self.index, id);
        Ok(())
    }

    fn connected(&self, wire: Wire) -> u64 {
        let mut state = self.state();
        state.epoch += 1;
        state.wire = Some(wire);
        state.why = None;
        state.silent = false;
        let epoch = state.epoch;
        drop(state);
        debug!(node = self.address.name, "connected");
        self.common.changed.send_replace(());
        epoch
    }
}

fn run_id(info: &Value) -> Option<String> {
    let text: String = redis::from_redis_value_ref(info).ok()?;
    text.lines().find_map(|line| line.strip_prefix("run_id:")).map(|id| id.trim().to_owned())
}

/// Connects, again and again, until it works or nobody wants the link any more; then waits for the connection's end.
async fn connect_and_watch(link: Weak<Link>) {
    let mut ceiling = FIRST_RECONNECT;
    let (epoch, mut pushes) = loop {
        let Some(link) = link.upgrade() else { return };
        let opened = match link.open().await {
            Ok((mut wire, pushes)) => link.check_identity(&mut wire).await.map(|()| (wire, pushes)),
            Err(why) => Err(why),
        };
        match opened {
            Ok((wire, pushes)) => break (link.connected(wire), pushes),
            Err(why) => {
                if link.state().why.replace(why.clone()).is_none() {
                    warn!(node = link.address.name, %why, "no connection");
                }
                link.common.changed.send_replace(());
            }
        }
        drop(link);
        let pause = ceiling.mul_f64(rand::random());
        sleep(pause).await;
        ceiling = (ceiling * 2).min(LONGEST_RECONNECT);
    };
    while let Some(push) = pushes.recv().await {
        if push.kind == PushKind::Disconnection {
            break;
        }
    }
    if let Some(link) = link.upgrade() {
        link.broken(epoch, Vote::Unreachable("the connection has ended".into()));
    }
}

/// Asks a silent node for a sign of life.
async fn probe(link: Weak<Link>, epoch: u64, mut wire: Wire) {
    let answer = timeout(SILENCE, wire.send(&[cmd("PING")])).await;
    let Some(link) = link.upgrade() else { return };
    match answer {
        Ok(Ok(_)) => link.state().silent = false,
        Ok(Err(error)) => link.broken(epoch, failure(error)),
        Err(_) => link.broken(epoch, Vote::silent(SILENCE)),
    }
}
