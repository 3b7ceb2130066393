//! Runs the engine on real connections and a real clock.
//!
//! The engine is behind a mutex. A caller, a listener of a connection or the locker's thread gives it an input, and
//! writes what follows to the connections. The locker's thread makes the connections and has the only timer. So locks
//! are renewed and released while the callers' runtimes are busy, stand still or have ended.
//!
//! A forked child has no such thread, and its connections are those of its parent. So it leaves an inherited driver
//! alone, and starts one of its own.

use std::future::{pending, poll_fn};
use std::mem::{replace, take};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, UNIX_EPOCH};

use redis::{Cmd, Value};
use redislock_redlock::{Id, Moment, Vote};
use rustc_hash::FxHashMap;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, oneshot};
use tokio::task::{JoinHandle, coop::unconstrained};
use tokio::time::{sleep, timeout};

use crate::address::{Address, Place};
use crate::clock;
use crate::commands::Errand;
use crate::engine::Engine;
use crate::engine::context::{Context, Outcome};
use crate::engine::links::{Io, Opening};
use crate::engine::lock::{Input, Lock};
use crate::engine::report::Report;
use crate::net::{self, Dial, Opened, Wire, cluster, sentinel::Primary};
use crate::origin::{origin, random_bytes};
use crate::reporter::{self, Reporter};

/// The bounds of the pauses after a transient error.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// A handle to the engine. When the last one is dropped, the thread finishes the releases, and ends.
#[derive(Clone)]
pub(crate) struct Driver {
    core: Arc<Core>,
    _end: Arc<oneshot::Sender<()>>,
    /// The driver that takes its place in a forked child.
    successor: Arc<OnceLock<Driver>>,
}

/// What a driver is started with, beside its addresses.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) node_timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) retry_for: Duration,
    pub(crate) max_waits: usize,
    pub(crate) program: Option<String>,
}

pub(crate) struct Core {
    pub(crate) addresses: Vec<Address>,
    pub(crate) settings: Settings,
    /// The process in which the thread runs.
    process: u32,
    /// Whether the next wait without limit says on stderr that it reaches no server.
    pub(crate) explains: AtomicBool,
    /// For each node with Sentinels: what they say, from its first connection on.
    primaries: Vec<OnceLock<Arc<Primary>>>,
    reporter: Reporter,
    thread: Handle,
    /// Tells the thread that it has to wake up sooner.
    sooner: Notify,
    state: Mutex<State>,
}

struct State {
    engine: Engine,
    /// Each connection's task on the thread, and its wire once it is open.
    tasks: FxHashMap<Id, JoinHandle<()>>,
    wires: FxHashMap<Id, Box<dyn Wire>>,
    waiting: FxHashMap<Id, Waker>,
    outcomes: FxHashMap<Id, Outcome>,
    sleeps_until: Moment,
}

/// A call that is under way. Dropping it withdraws it.
struct Call<'a> {
    core: &'a Arc<Core>,
    id: Id,
    lock: Id,
}

impl Driver {
    pub(crate) fn start(addresses: Vec<Address>, settings: Settings) -> std::io::Result<Self> {
        let engine = new_engine(&addresses, &settings);
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (tasks, wires, waiting, outcomes, sleeps_until, sooner, explains) = Default::default();
        let state = Mutex::new(State { engine, tasks, wires, waiting, outcomes, sleeps_until });
        let thread = runtime.handle().clone();
        let primaries = addresses.iter().map(|_| OnceLock::new()).collect();
        let reporter = Reporter::default();
        let core = Arc::new(Core {
            addresses,
            primaries,
            reporter,
            explains,
            settings,
            process: std::process::id(),
            thread,
            sooner,
            state,
        });
        let ((end, ended), there) = (oneshot::channel(), core.clone());
        std::thread::Builder::new().name("redislock".into()).spawn(move || {
            reporter::protect_this_thread();
            runtime.spawn(there.clone().keep_time());
            let _ = runtime.block_on(ended);
            runtime.block_on(there.settled());
            there.state().wires.clear();
        })?;
        Ok(Self { core, _end: Arc::new(end), successor: Arc::default() })
    }

    /// The driver of the calling process. Every new call has to go there.
    pub(crate) fn here(&self) -> &Self {
        if !self.is_inherited() {
            return self;
        }

        let start = || Self::start(self.addresses.clone(), self.settings.clone());
        self.successor.get_or_init(|| start().expect("a forked child can start a thread")).here()
    }
}

fn new_engine(addresses: &[Address], settings: &Settings) -> Engine {
    let names = addresses.iter().map(|address| address.name.clone()).collect();
    let origin = origin(settings.program.as_deref());
    let mut coordinator =
        redislock_redlock::Context::new(names, settings.node_timeout, origin, random_bytes());
    coordinator.retry_for = settings.retry_for;

    let mut engine = Engine::new(Context::new(coordinator), settings.max_waits);
    for node in (0..addresses.len()).filter(|node| addresses[*node].is_cluster()) {
        engine.links.make_cluster(node);
    }
    engine
}

impl std::ops::Deref for Driver {
    type Target = Arc<Core>;

    fn deref(&self) -> &Arc<Core> {
        &self.core
    }
}

impl Core {
    /// Whether this process has inherited the engine by a fork. The child must not touch its parent's engine.
    pub(crate) fn is_inherited(&self) -> bool {
        self.process != std::process::id()
    }

    /// The clock is read under the mutex, so that no later step has an earlier time, and revives a lease.
    pub(crate) fn look<T>(&self, lock: Id, look: impl FnOnce(&Lock, Moment) -> T) -> T {
        look(self.state().engine.lock(lock), clock::now())
    }

    /// Gives the engine an input whose outcome nobody waits for.
    pub(crate) fn act<T>(self: &Arc<Self>, input: impl FnOnce(&mut Engine) -> T) -> T {
        self.step(false, |state| input(&mut state.engine))
    }

    /// Gives the engine an input, and waits for the outcome. `start` gets the number of the call, and returns that of
    /// its lock. The engine goes on whether or not this future is polled again.
    pub(crate) async fn call(self: &Arc<Self>, start: impl FnOnce(&mut Engine, Id) -> Id) -> Outcome {
        let (mut start, mut call) = (Some(start), Call { core: self, id: 0, lock: 0 });
        poll_fn(|context| {
            let waker = context.waker().clone();
            if let Some(start) = start.take() {
                self.step(true, |state| {
                    call.id = state.engine.cx.next_id();
                    state.waiting.insert(call.id, waker);
                    call.lock = start(&mut state.engine, call.id);
                });
                return Poll::Pending;
            }
            let mut state = self.state();
            let Some(outcome) = state.outcomes.remove(&call.id) else {
                let _old_waker = state.waiting.insert(call.id, waker);
                drop(state);
                return Poll::Pending;
            };
            call.id = 0;
            Poll::Ready(outcome)
        })
        .await
    }

    /// Sends a caller's own commands to a node, at most once. Waits for the replies no longer than the node timeout, or, if they
    /// are `patient`, as long as transient errors are repeated.
    pub(crate) async fn send(
        self: &Arc<Self>,
        node: usize,
        slot: Option<u16>,
        commands: Vec<Cmd>,
        patient: bool,
    ) -> Result<Vec<Value>, Vote> {
        // The server would not answer, and every later reply would be taken for another request's.
        if commands.iter().any(|command| command.args_iter().len() == 0) {
            return Err(Vote::Rejected("a command is empty".into()));
        } else if commands.is_empty() {
            return Ok(Vec::new());
        }

        let errand = Errand::Commands { commands: commands.into(), slot };
        match self.call(|engine, call| engine.send(call, node, errand, patient)).await {
            Outcome::Replies(replies) => replies,
            _ => unreachable!("commands get replies"),
        }
    }

    /// Repeats an attempt with growing pauses while its result `is_transient`, for as long as the settings say.
    pub(crate) async fn retrying<F: Future>(
        &self,
        attempt: impl Fn() -> F,
        is_transient: impl Fn(&F::Output) -> bool,
    ) -> F::Output {
        let end = clock::now().after(self.settings.retry_for);
        let mut pause = FIRST_PAUSE;

        loop {
            let result = attempt().await;
            let left = end.since(clock::now());
            if left.is_zero() || !is_transient(&result) {
                return result;
            }

            let random = pause.mul_f64(rand::random_range(0.5..1.0));
            self.within(random.min(left), pending::<()>()).await;
            pause = LONGEST_PAUSE.min(pause * 2);
        }
    }

    /// Waits until no release is under way.
    pub(crate) async fn settled(self: &Arc<Self>) {
        self.call(Engine::flush).await;
    }

    /// The timer is the thread's, so the caller needs no runtime.
    pub(crate) async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let limited = {
            let _there = self.thread.enter();
            timeout(limit, work)
        };
        unconstrained(limited).await.ok()
    }

    /// Says on stderr, once, why requests wait, if the first ones reach no majority. A newcomer has no logging set up.
    pub(crate) fn explain_a_bad_start(self: &Arc<Self>) {
        let Some(core) = self.explains.swap(false, Ordering::Relaxed).then(|| self.clone()) else { return };
        self.thread.spawn(async move {
            sleep(Duration::from_secs(2)).await;
            if let Some(votes) = core.act(|engine| engine.outage()) {
                eprintln!("redislock: the lock waits for a server. Does one run? {votes}");
            }
        });
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn step<T>(self: &Arc<Self>, is_awaited: bool, input: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        state.engine.cx.now = clock::now();
        if self.addresses.len() > 1 {
            state.engine.cx.wall = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_micros() as u64);
        }
        let result = input(&mut state);
        state.engine.settle();
        self.carry_out(&mut state, is_awaited);
        let mut wakers = Vec::new();
        let State { engine, waiting, outcomes, sleeps_until, .. } = &mut *state;
        for (call, outcome) in engine.cx.outcomes.drain(..) {
            wakers.extend(waiting.remove(&call).inspect(|_| _ = outcomes.insert(call, outcome)));
        }
        if replace(sleeps_until, engine.wake_at().min(*sleeps_until)) > *sleeps_until {
            self.sooner.notify_one();
        }
        let reports = take(&mut engine.cx.reports);
        // Loggers and wakers run a caller's code, which may use the locker.
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        self.reporter.tell(reports);
        result
    }

    fn carry_out(self: &Arc<Self>, state: &mut State, is_awaited: bool) {
        let mut written = Vec::new();
        for (id, io) in state.engine.links.io.drain(..) {
            match (io, state.wires.get_mut(&id)) {
                (Io::Open(opening), _) => {
                    let connect = self.clone().connect(id, opening);
                    state.tasks.insert(id, self.thread.spawn(connect));
                }
                (Io::Write(key, message), Some(wire)) => {
                    wire.send(key, message.commands());
                    written.push(id);
                }
                _ => {
                    state.wires.remove(&id);
                    state.tasks.remove(&id).inspect(|task| task.abort());
                }
            }
        }
        written.dedup();
        for id in written {
            // The reply to a request that blocks takes long, so the thread listens for it.
            let is_awaited = is_awaited && state.engine.links.shared().any(|shared| shared == id);
            state.wires.get_mut(&id).into_iter().for_each(|wire| wire.flush(is_awaited));
        }
    }

    async fn connect(self: Arc<Self>, id: Id, opening: Opening) {
        if !opening.after.is_zero() {
            sleep(opening.after).await;
        }

        let core = self.clone();
        let dial = Dial {
            name: self.state().engine.cx.origin.clone(),
            identifies: opening.identifies && self.addresses.len() > 1,
            bell: Arc::new(move || {
                if !core.is_inherited() {
                    core.step(false, |state| state.receive(id));
                }
            }),
        };
        let limit = self.settings.connect_timeout;
        let opened = timeout(limit, Box::pin(self.dial(&opening, &dial))).await;

        match opened.unwrap_or_else(|_| Err(Vote::Unreachable(format!("no connection within {limit:?}")))) {
            Ok(Opened { wire, work, identity }) => {
                let address = &self.addresses[opening.node];
                self.step(false, |state| {
                    if dial.identifies && identity.is_none() && !address.is_cluster() {
                        state.engine.cx.reports.push(Report::UnknownIdentity(address.name.clone()));
                    }
                    // The engine may have closed it in the meantime.
                    if state.tasks.contains_key(&id) {
                        state.wires.insert(id, wire);
                        state.engine.opened(id, opening.node, identity);
                    }
                });
                work.await;
            }
            Err(why) => self.act(|engine| engine.links.close(id, &why, &mut engine.cx)),
        }
    }

    /// Finds the server, and connects to it.
    async fn dial(self: &Arc<Self>, opening: &Opening, dial: &Dial) -> Result<Opened, Vote> {
        let node = opening.node;
        let info = match &self.addresses[node].place {
            Place::Server(info) => (**info).clone(),
            Place::Cluster(seeds) => {
                return cluster::open(seeds, opening.member.as_ref(), dial).await.map_err(net::failure);
            }
            Place::Sentinels(sentinels) => {
                // The core keeps this bell, so the bell must not keep the core.
                let core = Arc::downgrade(self);
                let on_failover = Arc::new(move || {
                    if let Some(core) = core.upgrade() {
                        core.fail_over(node);
                    }
                });
                let follow = || Primary::follow(sentinels, self.settings.connect_timeout, on_failover);
                self.primaries[node].get_or_init(follow).address().await?
            }
        };
        net::open(info, None, dial).await.map_err(net::failure)
    }

    fn fail_over(self: &Arc<Self>, node: usize) {
        self.act(|engine| {
            engine.cx.reports.push(Report::Failover(self.addresses[node].name.clone()));
            engine.fail_over(node);
        });
    }

    async fn keep_time(self: Arc<Self>) {
        loop {
            let pause = self.step(false, |state| {
                // A reply that has come is not late, even if this process was too busy to read it.
                state.engine.links.watched().collect::<Vec<_>>().into_iter().for_each(|id| state.receive(id));
                state.engine.woken();
                state.sleeps_until = state.engine.wake_at();
                state.sleeps_until.since(state.engine.cx.now)
            });
            let _ = timeout(pause, self.sooner.notified()).await;
        }
    }
}

impl State {
    fn receive(&mut self, id: Id) {
        let (Some(wire), Engine { links, cx, .. }) = (self.wires.get_mut(&id), &mut self.engine) else {
            return;
        };
        if let Err(error) = wire.receive(&mut |key, replies| links.replied(id, key, replies, cx)) {
            links.close(id, &net::failure(error), cx);
        }
        self.engine.settle();
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if self.id != 0 && !self.core.is_inherited() {
            let _waker = self.core.step(false, |state| {
                state.outcomes.remove(&self.id);
                state.engine.step(self.lock, Input::Withdraw(self.id));
                state.waiting.remove(&self.id)
            });
        }
    }
}
