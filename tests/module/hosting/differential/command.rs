//! A command as a value, and pipelines of commands.

use super::case::Case;
use super::exceptions::Exception;
use crate::support::TIMEOUT;
use redislock_testkit::{Arg, Client, Reply, eventually};
use std::fmt;
use std::time::Duration;

/// Longer words, such as scripts, are cut off in a failure's message.
const LONGEST_WORD_SHOWN: usize = 40;

#[derive(Clone, Default)]
pub(super) struct Command {
    words: Vec<Vec<u8>>,
}

impl Command {
    /// Splits a line at its spaces.
    pub(super) fn new(line: &str) -> Self {
        Self::default().with_all(line.split(' '))
    }

    pub(super) fn with(mut self, word: impl Arg) -> Self {
        self.words.push(word.to_arg());
        self
    }

    pub(super) fn with_all(self, words: impl IntoIterator<Item = impl Arg>) -> Self {
        words.into_iter().fold(self, Self::with)
    }

    pub(super) fn words(&self) -> &[Vec<u8>] {
        &self.words
    }

    pub(super) fn name(&self) -> &str {
        str::from_utf8(&self.words[0]).expect("a name is text")
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |word: &Vec<u8>| word[..word.len().min(LONGEST_WORD_SHOWN)].escape_ascii().to_string();

        f.write_str(&self.words.iter().map(shown).collect::<Vec<_>>().join(" "))
    }
}

/// Sends the commands in one piece, and does not wait for the replies.
pub(super) fn send_all<'a>(client: &mut Client, commands: impl IntoIterator<Item = &'a Command>) {
    let mut bytes = Vec::new();

    for command in commands {
        bytes.extend_from_slice(format!("*{}\r\n", command.words.len()).as_bytes());

        for word in &command.words {
            bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            bytes.extend_from_slice(word);
            bytes.extend_from_slice(b"\r\n");
        }
    }

    client.send_raw(&bytes);
}

/// Sends the commands in one piece, and returns their replies.
pub(super) fn pipeline(client: &mut Client, commands: &[Command]) -> Vec<Reply> {
    exchange(client, commands, Client::read)
}

/// As [`pipeline`], for commands that may wait for the replicas or for the end of a pause.
pub(super) fn blocking_pipeline(case: &Case, client: &mut Client, commands: &[Command]) -> Vec<Reply> {
    let read = if Exception::StalledPipeline.applies(case) { read_with_nudges } else { Client::read };

    exchange(client, commands, read)
}

fn exchange(client: &mut Client, commands: &[Command], read: fn(&mut Client) -> Reply) -> Vec<Reply> {
    // With this mark at the end, a missing reply fails at once, and not after a timeout.
    let mark = "end of the pipeline";
    send_all(client, commands.iter().chain([&Command::new("ECHO").with(mark)]));

    let is_mark = |reply: &Reply| matches!(reply, Reply::Bulk(text) if text == mark.as_bytes());
    let replies: Vec<Reply> =
        std::iter::repeat_with(|| read(client)).take_while(|reply| !is_mark(reply)).collect();

    assert!(
        replies.len() == commands.len(),
        "{} replies to these {} commands: {commands:?}",
        replies.len(),
        commands.len()
    );
    replies
}

/// Sends an empty line whenever the server is silent. That is no command, but it makes the server look at its buffer again.
fn read_with_nudges(client: &mut Client) -> Reply {
    eventually(3 * TIMEOUT, || {
        let reply = client.read_timeout(Duration::from_millis(20));
        if reply.is_none() {
            client.send_raw(b"\r\n");
        }

        reply
    })
}
