//! The process between `redislock exec` and its command. It ends the command and all that it started when the lock is
//! lost, even when redislock was killed or stopped and cannot do it any more.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::{set_child_subreaper, set_name};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::unistd::{Pid, getpgid, getppid};

use crate::exit::SOFTWARE;
use crate::launch::launch;
use crate::news::{News, RunUntil, now};
use crate::signals;
use crate::tree::{self, Change};

/// Its name in lists of processes. It does not hold the word redislock, so that `pkill -9 redislock` spares the
/// process that cleans up.
pub(crate) const NAME: &str = "lock-supervisor";

/// What `redislock exec` wants, as arguments of this process.
pub(crate) struct Orders {
    /// The descriptor over which both talk.
    pub(crate) socket: RawFd,
    pub(crate) run_until: RunUntil,
    pub(crate) grace: Duration,
    /// As `grace`, when redislock has died.
    pub(crate) last_grace: Duration,
    pub(crate) command: Vec<OsString>,
}

impl Orders {
    pub(crate) fn to_arguments(&self) -> Vec<OsString> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX).to_string();
        let run_until = self.run_until.0.as_nanos().to_string();
        let numbers = [self.socket.to_string(), run_until, millis(self.grace), millis(self.last_grace)];
        let start = numbers.into_iter().map(OsString::from);
        start.chain(self.command.iter().cloned()).collect()
    }

    fn from_arguments(arguments: impl Iterator<Item = OsString>) -> Option<Self> {
        let mut arguments = arguments.skip(1);
        let mut number = || arguments.next()?.to_str()?.parse::<u64>().ok();
        Some(Self {
            socket: number()?.try_into().ok()?,
            run_until: RunUntil(Duration::from_nanos(number()?)),
            grace: Duration::from_millis(number()?),
            last_grace: Duration::from_millis(number()?),
            command: arguments.collect(),
        })
    }
}

/// Whether this process is to be the supervisor; then it is, and answers with the exit status.
pub(crate) fn main() -> Option<ExitCode> {
    if std::env::args_os().next()? != NAME {
        return None;
    }
    let Some(orders) = Orders::from_arguments(std::env::args_os()) else {
        return Some(ExitCode::from(SOFTWARE));
    };
    // SAFETY: `redislock exec` opened this descriptor for this process, and nothing else here uses its number.
    let mut socket = unsafe { UnixStream::from(OwnedFd::from_raw_fd(orders.socket)) };
    match Supervisor::start(&socket, &orders) {
        Ok(supervisor) => supervisor.run(),
        Err(error) => {
            let _ = socket.write_all(&News::NotStarted(error.raw_os_error().unwrap_or(0)).to_bytes());
        }
    }
    Some(ExitCode::SUCCESS)
}

struct Supervisor {
    redislock: Pid,
    /// `None` once redislock has died.
    socket: Option<UnixStream>,
    signals: SignalFd,
    alarm: TimerFd,
    alarm_at: Duration,
    /// The latest word of redislock.
    run_until: Duration,
    grace: Duration,
    last_grace: Duration,
    /// `None` once it has ended.
    command: Option<Pid>,
    is_stopped: bool,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Held,
    /// All were asked to end, and are killed when the alarm goes off.
    Ending,
    /// Nothing is left to look after.
    Over,
}

impl Supervisor {
    fn start(socket: &UnixStream, orders: &Orders) -> io::Result<Self> {
        fcntl(socket, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
        set_name(c"lock-supervisor")?;
        // What loses its parent becomes a child of this process, so that nothing gets away.
        set_child_subreaper(true)?;
        let signals = signals::open(&SigSet::all())?;
        let alarm = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
        let redislock = getppid();
        let command = launch(&orders.command, getpgid(Some(redislock))?)?;
        let mut supervisor = Self {
            redislock,
            socket: Some(socket.try_clone()?),
            signals,
            alarm,
            alarm_at: Duration::MAX,
            run_until: orders.run_until.0,
            grace: orders.grace,
            last_grace: orders.last_grace,
            command: Some(command),
            is_stopped: false,
            progress: Progress::Held,
        };
        supervisor.heed();
        Ok(supervisor)
    }

    fn run(mut self) {
        while self.progress != Progress::Over {
            self.wait();
            if self.socket.as_ref().is_some_and(is_readable) {
                self.listen();
            }
            while let Some(received) = signals::read(&self.signals) {
                if received.sender == self.redislock {
                    self.pass_on(received.signal);
                }
            }
            if self.progress != Progress::Over && now() >= self.alarm_at {
                self.ring();
            }
            self.reap();
        }
    }

    /// Lets what the command left running run on. The end of the command is not enough for that: redislock may have
    /// been killed together with it.
    fn let_go(&mut self) {
        if self.progress == Progress::Held {
            self.progress = Progress::Over;
        }
    }

    /// Waits until there is something to look at.
    fn wait(&self) {
        let mut all = vec![
            PollFd::new(self.signals.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.alarm.as_fd(), PollFlags::POLLIN),
        ];
        all.extend(self.socket.as_ref().map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN)));
        let _ = poll(&mut all, PollTimeout::NONE);
    }

    /// Takes the latest word of redislock. When that has died, the command has no longer than the grace, and is gone
    /// before the lock ends by itself.
    fn listen(&mut self) {
        let mut words = [0; 64 * RunUntil::SIZE];
        let length = self.socket.as_mut().and_then(|socket| socket.read(&mut words).ok()).unwrap_or(0);
        let last = words[..length].chunks_exact(RunUntil::SIZE).next_back();
        match last.and_then(|word| word.try_into().ok()) {
            Some(word) if RunUntil::from_bytes(word) == RunUntil::LET_GO => self.let_go(),
            Some(word) => {
                self.run_until = RunUntil::from_bytes(word).0;
                self.heed();
            }
            None => {
                self.socket = None;
                if self.progress == Progress::Held {
                    self.end(self.run_until.min(now().saturating_add(self.last_grace)));
                }
            }
        }
    }

    /// Lets the command run for as long as redislock said. A command that stands still gets no more time, even if
    /// redislock goes on without it.
    fn heed(&mut self) {
        let is_shorter = self.run_until < self.alarm_at;
        if self.progress == Progress::Held && (is_shorter || !self.is_stopped) {
            self.set_alarm(self.run_until);
        }
    }

    fn ring(&mut self) {
        if self.progress == Progress::Held {
            self.tell(News::TimeOver);
            self.end(now().saturating_add(self.grace));
        } else {
            tree::wipe_out();
            self.progress = Progress::Over;
        }
    }

    /// Asks everything to end, and sets the time at which it is killed. What is stopped goes on, but hears of it first.
    fn end(&mut self, kill_at: Duration) {
        self.progress = Progress::Ending;
        tree::signal(Signal::SIGTERM);
        tree::signal(Signal::SIGCONT);
        self.take_along(Signal::SIGCONT);
        self.set_alarm(kill_at);
    }

    fn set_alarm(&mut self, at: Duration) {
        self.alarm_at = at;
        // Zero would turn it off.
        let at = TimeSpec::from_duration(at.max(Duration::from_nanos(1)));
        let _ = self.alarm.set(Expiration::OneShot(at), TimerSetTimeFlags::TFD_TIMER_ABSTIME);
    }

    /// Looks after children that have ended, stopped or gone on.
    fn reap(&mut self) {
        loop {
            match tree::next_change() {
                Change::Ended(child, status) if Some(child) == self.command => {
                    self.command = None;
                    self.tell(News::Ended(status));
                    if self.is_stopped {
                        self.go_on();
                    }
                }
                Change::Stopped(child) if Some(child) == self.command => {
                    self.is_stopped = true;
                    self.take_along(Signal::SIGSTOP);
                }
                Change::Continued(child) if Some(child) == self.command => self.go_on(),
                Change::Ended(..) | Change::Stopped(_) | Change::Continued(_) => {}
                Change::NoneYet => return,
                Change::NoChildren => {
                    self.progress = Progress::Over;
                    return;
                }
            }
        }
    }

    /// The stopped command runs again, or it has ended.
    fn go_on(&mut self) {
        self.is_stopped = false;
        self.heed();
        self.take_along(Signal::SIGCONT);
    }

    /// redislock stops and goes on with the command: a shell takes its terminal back only when its own child stops, and
    /// nothing renews the lock of a command that stands still.
    fn take_along(&self, signal: Signal) {
        if self.socket.is_some() {
            let _ = kill(self.redislock, signal);
        }
    }

    fn pass_on(&mut self, signal: Signal) {
        match (signal, self.command) {
            // They mean something to the command alone, and would end what does not know them.
            (Signal::SIGUSR1 | Signal::SIGUSR2, Some(command)) => {
                let _ = kill(command, signal);
            }
            (Signal::SIGUSR1 | Signal::SIGUSR2, None) => {}
            // Only a lost lock ends what the command left running: it may be a daemon that is to stay.
            (Signal::SIGHUP | Signal::SIGINT | Signal::SIGQUIT | Signal::SIGTERM, None) => self.let_go(),
            (Signal::SIGTSTP | Signal::SIGTTIN | Signal::SIGTTOU, _) => tree::suspend(signal),
            _ => {
                tree::signal(signal);
                if matches!(signal, Signal::SIGTERM | Signal::SIGHUP) {
                    // What is stopped would not hear of it.
                    tree::signal(Signal::SIGCONT);
                }
            }
        }
    }

    fn tell(&mut self, news: News) {
        if let Some(socket) = &mut self.socket {
            let _ = socket.write_all(&news.to_bytes());
        }
    }
}

fn is_readable(socket: &UnixStream) -> bool {
    poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)
        .is_ok_and(|ready| ready > 0)
}
