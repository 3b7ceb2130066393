//! A plain TCP connection that the caller writes and reads itself, so that a request passes no other thread.
//!
//! Any thread may use the socket. The only question is who is woken when a reply comes. The locker's thread listens by
//! default. A caller's tokio runtime gets a task that listens, too: the *guest*. While the guest runs, the thread
//! stops listening, and only looks at the socket now and then. So nothing depends on the caller's runtime: if that is
//! busy or ends, a reply is late by one such pause.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_util::future::{FutureExt, select_ok};
use futures_util::task::AtomicWaker;
use redis::{AsyncConnectionConfig, Cmd, ConnectionInfo, RedisResult, Value};
use redis::{aio::MultiplexedConnection, io::tcp::socket2::SockRef};
use tokio::io::{Interest, unix::AsyncFd};
use tokio::runtime::{self, Handle};
use tokio::{net, task::JoinHandle};

use super::{Bell, Dial, Opened, Wire, ended, identify, probe};
use crate::engine::links::Key;

/// How often the thread looks at a socket that it does not listen to.
const LOOK: Duration = Duration::from_millis(5);

/// A guest is not replaced sooner: tasks would pile up in runtimes that stand still.
const STAY: Duration = Duration::from_secs(1);

/// What the listeners of a socket share.
struct Door {
    stream: Arc<TcpStream>,
    bell: Bell,
    /// Whether the thread has stopped listening.
    is_aside: AtomicBool,
    /// Whether it is to stay so for another pause.
    stays_aside: AtomicBool,
    thread: AtomicWaker,
    guest: AtomicWaker,
}

struct Socket {
    door: Arc<Door>,
    guest: Option<(runtime::Id, Instant, JoinHandle<io::Result<()>>)>,
    output: Vec<u8>,
    input: Vec<u8>,
    /// The requests that are unanswered: how many replies each gets, and those that have come.
    awaited: VecDeque<(Key, usize, Vec<Value>)>,
}

pub(super) async fn open(
    place: (&str, u16),
    info: &ConnectionInfo,
    config: AsyncConnectionConfig,
    dial: &Dial,
) -> RedisResult<Opened> {
    let attempts: Vec<_> =
        net::lookup_host(place).await?.map(|to| net::TcpStream::connect(to).boxed()).collect();
    let attempts = (!attempts.is_empty()).then(|| select_ok(attempts));
    let stream = attempts.ok_or_else(|| io::Error::other("the host has no address"))?.await?.0.into_std()?;
    stream.set_nodelay(true)?;
    info.tcp_settings().keepalive().map(|how| SockRef::from(&stream).set_tcp_keepalive(how)).transpose()?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    SockRef::from(&stream).set_tcp_user_timeout(info.tcp_settings().user_timeout())?;
    // The redis crate logs in, over a second handle to the socket.
    let handle = net::TcpStream::from_std(stream.try_clone()?)?;
    let (mut login, work) =
        MultiplexedConnection::new_with_config(info.redis_settings(), handle, config).await?;
    let identity = tokio::select! {
        identity = identify(&mut login, dial) => identity?,
        () = work => return Err(ended()),
    };
    let (stream, bell) = (Arc::new(stream), dial.bell.clone());
    let (is_aside, stays_aside, thread, guest, output, input, awaited) = Default::default();
    let door = Arc::new(Door { stream, bell, is_aside, stays_aside, thread, guest });
    let socket = Socket { door: door.clone(), guest: None, output, input, awaited };
    Ok(Opened { wire: Box::new(socket), work: door.listen_on_thread().boxed(), identity })
}

impl Door {
    async fn listen_on_thread(self: Arc<Self>) {
        loop {
            if let Ok(socket) = self.register() {
                poll_fn(|context| match self.listen(&socket, &self.thread, context) {
                    Ok(()) if !self.stays_aside.load(SeqCst) => Poll::Pending,
                    _ => Poll::Ready(()),
                })
                .await;
            }
            self.is_aside.store(true, SeqCst);
            while self.is_aside.load(SeqCst) {
                self.stays_aside.store(false, SeqCst);
                tokio::time::sleep(LOOK).await;
                self.is_aside.store(self.stays_aside.load(SeqCst), SeqCst);
                (self.bell)();
            }
        }
    }

    async fn listen_as_guest(self: Arc<Self>) -> io::Result<()> {
        let Some(socket) = probe::if_runtime_has_io(|| self.register()) else { return Ok(()) };
        let socket = socket?;
        poll_fn(|context| {
            self.listen(&socket, &self.guest, context)?;
            self.send_thread_aside();
            Poll::Pending
        })
        .await
    }

    /// Has the runtime that runs here watch the socket.
    fn register(&self) -> io::Result<AsyncFd<Arc<TcpStream>>> {
        // SAFETY: The `Arc` keeps this one descriptor open for as long as the `AsyncFd` lives.
        Ok(unsafe { AsyncFd::register_with_interest(self.stream.clone(), Interest::READABLE) }?)
    }

    /// Rings the bell, and has this task woken by the next reply or nudge.
    fn listen(
        &self,
        socket: &AsyncFd<Arc<TcpStream>>,
        nudge: &AtomicWaker,
        context: &mut Context,
    ) -> io::Result<()> {
        nudge.register(context.waker());
        while let Poll::Ready(mut ready) = socket.poll_read_ready(context)? {
            // This state is never cleared. The bell may find replies first, and the end only the next time.
            if ready.ready().is_read_closed() {
                context.waker().wake_by_ref();
                break;
            }
            ready.clear_ready();
        }
        (self.bell)();
        Ok(())
    }

    fn send_thread_aside(&self) {
        if !self.stays_aside.swap(true, SeqCst) && !self.is_aside.load(SeqCst) {
            self.thread.wake();
        }
    }
}

impl Socket {
    /// Gives the caller's runtime a guest, unless another one is at work. Returns whether the guest is in this runtime.
    fn invite(&mut self) -> bool {
        let Some(here) = Handle::try_current().ok().filter(|_| probe::is_possible()) else { return false };
        match &self.guest {
            Some((runtime, _, task)) if *runtime == here.id() => return !task.is_finished(),
            Some((_, since, _)) if since.elapsed() < STAY || self.door.is_aside.load(SeqCst) => return false,
            Some((_, _, task)) => task.abort(),
            None => {}
        }
        self.guest = Some((here.id(), Instant::now(), here.spawn(self.door.clone().listen_as_guest())));
        true
    }

    fn parse(&mut self, each: &mut dyn FnMut(Key, Vec<Value>)) -> RedisResult<()> {
        let mut rest = &self.input[..];
        while let Some(reply) = reply_length(rest).and_then(|length| rest.split_off(..length)) {
            let reply = match (reply[0], number(reply)) {
                // Nearly all replies are numbers, and the general parser is slow.
                (b':', Some(number)) => Value::Int(number),
                (b'>', _) => continue,
                _ => redis::parse_redis_value(reply)?,
            };
            let (key, count, replies) = self.awaited.front_mut().ok_or_else(ended)?;
            replies.push(reply);
            if replies.len() == *count {
                each(*key, std::mem::take(replies));
                self.awaited.pop_front();
            }
        }
        self.input.drain(..self.input.len() - rest.len());
        Ok(())
    }
}

impl Wire for Socket {
    fn send(&mut self, key: Key, commands: Vec<Cmd>) {
        commands.iter().for_each(|command| command.write_packed_command(&mut self.output));
        self.awaited.push_back((key, commands.len(), Vec::new()));
    }

    fn flush(&mut self, is_awaited: bool) {
        if is_awaited && self.invite() {
            if !self.door.is_aside.load(SeqCst) {
                self.door.guest.wake();
            } else if self.awaited.len() > 1 {
                // Other tasks ask, too. The guest writes for all of them at once.
                return self.door.guest.wake();
            }
        }
        while !self.output.is_empty() {
            match (&*self.door.stream).write(&self.output) {
                Ok(length) => drop(self.output.drain(..length)),
                // The thread writes the rest when it looks, or finds that the connection has ended.
                Err(_) => return self.door.send_thread_aside(),
            }
        }
    }

    fn receive(&mut self, each: &mut dyn FnMut(Key, Vec<Value>)) -> RedisResult<()> {
        self.flush(false);
        let mut buffer = [0; 1024];
        let outcome = loop {
            let length = match (&*self.door.stream).read(&mut buffer) {
                Ok(0) => break Err(ended()),
                Ok(length) => length,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break Ok(()),
                Err(error) => break Err(error.into()),
            };
            self.input.extend_from_slice(&buffer[..length]);
            if length < buffer.len() {
                break Ok(());
            }
        };
        self.parse(each).and(outcome)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if !self.awaited.is_empty() {
            // The system must not go on sending: a late release would end the next lock of its owner.
            let _ = SockRef::from(&*self.door.stream).set_linger(Some(Duration::ZERO));
        }
        // A guest in a runtime that stands still keeps the descriptor open.
        let _ = self.door.stream.shutdown(Shutdown::Both);
        self.guest.iter().for_each(|(_, _, task)| task.abort());
    }
}

/// The number in a line of the protocol.
fn number(line: &[u8]) -> Option<i64> {
    str::from_utf8(line.get(1..)?.strip_suffix(b"\r\n")?).ok()?.parse().ok()
}

/// The length of the first reply, if all of it has come.
fn reply_length(bytes: &[u8]) -> Option<usize> {
    let (mut length, mut missing) = (0, 1_usize);
    while missing > 0 {
        let rest = bytes.get(length..)?;
        let line = &rest[..=rest.iter().position(|byte| *byte == b'\n')?];
        let size = || number(line).and_then(|size| usize::try_from(size).ok());
        let (text, parts) = match line[0] {
            b'$' | b'!' | b'=' => (size().map_or(0, |size| size + 2), 0),
            b'*' | b'~' | b'>' => (0, size().unwrap_or(0)),
            b'%' => (0, size().unwrap_or(0) * 2),
            // Attributes, and the reply that they belong to.
            b'|' => (0, size().unwrap_or(0) * 2 + 1),
            _ => (0, 0),
        };
        (length, missing) = (length + line.len() + text, (missing - 1).saturating_add(parts));
    }
    (length <= bytes.len()).then_some(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_complete_with_its_last_byte_and_not_before() {
        let simple =
            [":-12\r\n", "_\r\n", "$-1\r\n", "*-1\r\n", "*0\r\n", "-ERR no\r\n", ",1.5\r\n", "#t\r\n"];
        let texts = ["$0\r\n\r\n", "$6\r\n\r\n*9\r\n\r\n", "=5\r\ntxt:a\r\n", "!5\r\nERR a\r\n"];
        let nested = ["*2\r\n%1\r\n+a\r\n~1\r\n:1\r\n$1\r\nx\r\n", "|1\r\n+a\r\n:1\r\n:2\r\n"];
        for reply in simple.iter().chain(&texts).chain(&nested) {
            assert!(redis::parse_redis_value(reply.as_bytes()).is_ok(), "{reply:?}");
            let two = reply.repeat(2);
            for cut in 0..=two.len() {
                let expected = (cut >= reply.len()).then_some(reply.len());
                assert_eq!(reply_length(&two.as_bytes()[..cut]), expected, "{reply:?} cut at {cut}");
            }
        }
    }
}
