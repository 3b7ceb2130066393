//! A plain TCP connection that any thread can write and read without blocking.
//!
//! A caller writes its request itself, and the locker's thread reads the reply. With the redis crate's connection
//! (`relay.rs`), each request passes through two more tasks and a thread switch, so a free lock takes about a third more
//! processor time. That is why this file finds the ends of replies by itself. The redis crate logs in, and parses
//! unusual replies.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, select_ok};
use redis::{AsyncConnectionConfig, Cmd, ConnectionInfo, RedisResult, Value};
use redis::{aio::MultiplexedConnection, io::tcp::socket2::SockRef};
use tokio::io::{Interest, unix::AsyncFd};
use tokio::net;
use tokio::sync::Notify;

use super::{Callback, ConnectOptions, Connection, Opened, ended, identify};
use crate::router::message::RequestId;

/// The pause before another attempt to write to a socket whose buffer is full.
const WRITE_RETRY: Duration = Duration::from_millis(5);

/// The levels in a reply of `LOCK.INFO`.
const USUAL_DEPTH: u32 = 4;

struct Socket {
    stream: Arc<TcpStream>,
    /// Tells the locker's thread that there is output which could not be written.
    write_failed: Arc<Notify>,
    output: Vec<u8>,
    /// How many requests have been added since the last flush.
    unflushed: usize,
    input: Vec<u8>,
    unanswered: VecDeque<Unanswered>,
}

struct Unanswered {
    request: RequestId,
    commands: usize,
    /// Those that have come.
    replies: Vec<Value>,
}

pub(super) async fn open(
    place: (&str, u16),
    info: &ConnectionInfo,
    config: AsyncConnectionConfig,
    options: &ConnectOptions,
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
        identity = identify(&mut login, options) => identity?,
        () = work => return Err(ended()),
    };

    let socket = Socket {
        stream: Arc::new(stream),
        write_failed: Arc::default(),
        output: Vec::new(),
        unflushed: 0,
        input: Vec::new(),
        unanswered: VecDeque::new(),
    };

    // SAFETY: The `Arc` keeps this one descriptor open for as long as the `AsyncFd` lives.
    let registration = unsafe { AsyncFd::register_with_interest(socket.stream.clone(), Interest::READABLE) };
    let reading = watch_input(registration.map_err(io::Error::from)?, options.on_ready.clone());
    let writing = retry_output(socket.write_failed.clone(), options.on_ready.clone());

    let work = futures_util::future::join(reading, writing).map(drop).boxed();
    Ok(Opened { connection: Box::new(socket), work, identity })
}

/// Runs until the driver aborts it. A socket that the peer has closed stays readable, so the driver is called until it
/// has read the last replies and the end of the stream.
async fn watch_input(socket: AsyncFd<Arc<TcpStream>>, on_ready: Callback) {
    // Unlike `readable`, this yields to the runtime now and then, even if the socket stays readable.
    while let Ok(mut readiness) = poll_fn(|context| socket.poll_read_ready(context)).await {
        readiness.clear_ready();
        on_ready();
    }
}

async fn retry_output(write_failed: Arc<Notify>, on_ready: Callback) {
    loop {
        write_failed.notified().await;
        tokio::time::sleep(WRITE_RETRY).await;
        on_ready();
    }
}

impl Socket {
    fn parse(&mut self, each: &mut dyn FnMut(RequestId, Vec<Value>)) -> RedisResult<()> {
        let mut rest = &self.input[..];
        while let Some(reply) = reply_length(rest).and_then(|length| rest.split_off(..length)) {
            let reply = match usual_reply(&mut &*reply, USUAL_DEPTH) {
                Some(reply) => reply,
                None if reply[0] == b'>' => continue,
                None => redis::parse_redis_value(reply)?,
            };

            let oldest = self.unanswered.front_mut().ok_or_else(ended)?;
            oldest.replies.push(reply);
            if oldest.replies.len() == oldest.commands {
                each(oldest.request, std::mem::take(&mut oldest.replies));
                self.unanswered.pop_front();
            }
        }

        self.input.drain(..self.input.len() - rest.len());
        Ok(())
    }
}

impl Connection for Socket {
    fn send(&mut self, request: RequestId, commands: Vec<Cmd>) {
        commands.iter().for_each(|command| command.write_packed_command(&mut self.output));
        self.unanswered.push_back(Unanswered { request, commands: commands.len(), replies: Vec::new() });
        self.unflushed += 1;
    }

    fn awaits_reply(&self) -> bool {
        self.unanswered.len() > self.unflushed
    }

    fn flush(&mut self) {
        self.unflushed = 0;
        while !self.output.is_empty() {
            match (&*self.stream).write(&self.output) {
                Ok(length) => drop(self.output.drain(..length)),
                // The thread writes the rest, or finds that the connection has ended.
                Err(_) => return self.write_failed.notify_one(),
            }
        }
    }

    fn receive(&mut self, each: &mut dyn FnMut(RequestId, Vec<Value>)) -> RedisResult<()> {
        self.flush();

        let mut buffer = [0; 1024];
        let outcome = loop {
            let length = match (&*self.stream).read(&mut buffer) {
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
        if !self.unanswered.is_empty() {
            // The system must not go on sending: a late release would end the next lock of its owner.
            let _ = SockRef::from(&*self.stream).set_linger(Some(Duration::ZERO));
        }

        // The locker's thread may keep the descriptor open for a moment.
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

/// The content of a line of the protocol.
fn text(line: &[u8]) -> Option<&str> {
    str::from_utf8(line.get(1..)?.strip_suffix(b"\r\n")?).ok()
}

fn number(line: &[u8]) -> Option<i64> {
    text(line)?.parse().ok()
}

/// Takes a complete reply from `rest`, if it has only the types of the lock commands. The general parser is slow.
fn usual_reply(rest: &mut &[u8], depth: u32) -> Option<Value> {
    let depth = depth.checked_sub(1)?;
    let line = rest.split_off(..=rest.iter().position(|byte| *byte == b'\n')?)?;
    let size = || usize::try_from(number(line)?).ok();
    let mut part = || usual_reply(rest, depth);

    Some(match line[0] {
        b':' => Value::Int(number(line)?),
        b'_' => Value::Nil,
        b'*' => Value::Array((0..size()?).map(|_| part()).collect::<Option<_>>()?),
        b'%' => Value::Map((0..size()?).map(|_| Some((part()?, part()?))).collect::<Option<_>>()?),
        b'$' => Value::BulkString(rest.split_off(..size()? + 2)?.strip_suffix(b"\r\n")?.to_vec()),
        b'+' if line != b"+OK\r\n" => Value::SimpleString(text(line)?.to_owned()),
        _ => return None,
    })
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
    fn usual_replies_are_read_as_the_redis_crate_reads_them() {
        let read = |reply: &str| usual_reply(&mut reply.as_bytes(), USUAL_DEPTH);
        let info = "%1\r\n+holders\r\n*1\r\n%2\r\n+owner\r\n$2\r\n\r\n\r\n$0\r\n\r\n:7\r\n";

        for reply in [":-12\r\n", "_\r\n", "*0\r\n", "+PENDING\r\n", info] {
            assert_eq!(read(reply), Some(redis::parse_redis_value(reply.as_bytes()).unwrap()));
        }
        for reply in ["+OK\r\n", "$-1\r\n", "*-1\r\n", "*1\r\n-ERR no\r\n", &format!("*1\r\n{info}")] {
            assert_eq!(read(reply), None, "{reply:?}");
        }
    }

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
