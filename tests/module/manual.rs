//! What the README and the manual show of `redis-cli` is what happens.
//!
//! Every block that is fenced as `redis-cli` is run by the real `redis-cli` on empty servers. The blocks of a
//! tutorial share their servers, as for a reader. A line
//! `127.0.0.1:6379> COMMAND` is typed in, and the lines below it, up to the next one, are what must be printed. Another
//! port in the prompt is another server. These lines direct the play, in English or in Chinese:
//!
//! - `# terminal 2` (`# 终端 2`): from here on in this terminal, which has connections of its own. A command without a
//!   reply waits there, and its reply stands where the block comes back to that terminal.
//! - `# terminal 2 closes` (`# 终端 2 关闭`): its connections close.
//! - `# N ms later` (`# N ms 后`): this time passes.
//!
//! Other lines that begin with `#` and empty ones are not read. What is printed is compared with these liberties:
//!
//! - A number of 16 digits is a fencing token. The first time that a block shows one, it stands for whatever is printed
//!   there; from then on for the same, also in commands. Of two of them, the greater one stands for the greater one.
//! - The same goes for the id of a connection, below `"client"`, and then in commands that begin with CLIENT.
//! - Numbers that are different each time stand for any number: the replies of PTTL and TTL, those below the names in
//!   [`CHANCE`], the lease in an outcome of LOCK.NEXT, and all in a reply to CLIENT and below `"addr"`.
//! - The name in the reply to `LOCK.NEXT NEW 0` stands for the real mailbox's, also in commands.
//! - A line `...` stands for any lines, and `...` at the end of a line for the rest of it.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use redislock_testkit::{Server, Version, until_blocked};

const FENCE: &str = "```";
const DIGITS_OF_A_TOKEN: usize = 16;
/// Fields whose number is different each time.
const CHANCE: [&str; 7] = ["ttl", "held", "waited", "timeout", "age", "late", "id"];

/// A block of a document: where it begins, and its lines.
#[derive(Debug)]
struct Block {
    place: String,
    lines: Vec<String>,
}

fn blocks(path: &Path) -> Vec<Block> {
    let text = std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut blocks = Vec::new();
    let mut open: Option<Block> = None;
    for (index, line) in text.lines().enumerate() {
        match &mut open {
            None if line.trim() == format!("{FENCE}redis-cli") => {
                let place = format!("{}:{}", path.display(), index + 1);
                open = Some(Block { place, lines: Vec::new() });
            }
            None => {}
            Some(_) if line.trim() == FENCE => blocks.extend(open.take()),
            Some(block) => block.lines.push(line.trim_end().to_owned()),
        }
    }
    assert!(open.is_none(), "{}: a block does not end", path.display());
    blocks
}

/// One thing to do, and what is to be seen then.
#[derive(Debug, PartialEq)]
enum Act {
    Pass(Duration),
    /// Go to this terminal. What is to be seen there is the reply to the command that waits.
    Turn {
        terminal: u8,
        expected: Vec<String>,
    },
    Close(u8),
    /// Without anything to be seen, the command waits.
    Type {
        port: u16,
        command: String,
        expected: Vec<String>,
    },
}

fn direction(note: &str) -> Option<Act> {
    let words: Vec<_> = note.split_whitespace().collect();
    match words[..] {
        [time, "ms", "later" | "后"] => Some(Act::Pass(Duration::from_millis(time.parse().ok()?))),
        ["terminal" | "终端", terminal] => {
            Some(Act::Turn { terminal: terminal.parse().ok()?, expected: Vec::new() })
        }
        ["terminal" | "终端", terminal, "closes" | "关闭"] => Some(Act::Close(terminal.parse().ok()?)),
        _ => None,
    }
}

fn acts(lines: &[String]) -> Vec<Act> {
    let mut acts = Vec::new();
    for line in lines {
        if let Some(note) = line.strip_prefix('#') {
            acts.extend(direction(note));
        } else if let Some((port, command)) = typed(line) {
            acts.push(Act::Type { port, command: command.to_owned(), expected: Vec::new() });
        } else if !line.is_empty() && !tells_how_long(line) {
            match acts.last_mut() {
                Some(Act::Type { expected, .. } | Act::Turn { expected, .. }) => expected.push(line.clone()),
                _ => panic!("a reply without a command: {line}"),
            }
        }
    }
    acts
}

/// The port and the command of a line that begins with the prompt, in any database and in a transaction.
fn typed(line: &str) -> Option<(u16, &str)> {
    let (prompt, command) = line.strip_prefix("127.0.0.1:")?.split_once("> ")?;
    let digits = prompt.find(|c: char| !c.is_ascii_digit()).unwrap_or(prompt.len());
    Some((prompt[..digits].parse().ok()?, command))
}

/// How long a command took: `redis-cli` prints it where that was long.
fn tells_how_long(line: &str) -> bool {
    line.starts_with('(') && line.ends_with("s)") && line.contains('.')
}

/// The name of a mailbox in the document, and in this run.
struct Mailbox {
    shown: String,
    real: String,
}

impl Mailbox {
    /// Takes the names from the first lines of the replies to `LOCK.NEXT NEW 0`.
    fn from_replies(shown: &[String], printed: &[String]) -> Option<Mailbox> {
        let name = |reply: &[String]| Some(field(reply.first()?).to_owned()).filter(|name| !name.is_empty());

        Some(Mailbox { shown: name(shown)?, real: name(printed)? })
    }
}

/// Which token, or connection, of the document stands for which one of this run.
#[derive(Clone, Default)]
struct Tokens(BTreeMap<u64, u64>);

impl Tokens {
    fn real(&self, shown: u64) -> u64 {
        self.0.get(&shown).copied().unwrap_or(shown)
    }

    /// Takes a token of the document for one of this run, if that fits all those before.
    fn stands_for(&mut self, shown: u64, printed: u64) -> bool {
        if let Some(known) = self.0.get(&shown) {
            return *known == printed;
        }
        let below = self.0.range(..shown).next_back().is_none_or(|(_, known)| *known < printed);
        let above = self.0.range(shown..).next().is_none_or(|(_, known)| *known > printed);
        if below && above {
            self.0.insert(shown, printed);
        }
        below && above
    }
}

/// A line in parts: what is a token, and what is between.
fn parts(line: &str) -> Vec<Result<u64, &str>> {
    let mut parts = Vec::new();
    let mut rest = line;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let length = rest[start..].chars().take_while(char::is_ascii_digit).count();
        let end = start + length;
        if length == DIGITS_OF_A_TOKEN {
            parts.push(Err(&rest[..start]));
            parts.push(Ok(rest[start..end].parse().expect("16 digits")));
        } else {
            parts.push(Err(&rest[..end]));
        }
        rest = &rest[end..];
    }
    parts.push(Err(rest));
    parts
}

fn with_real_tokens(command: &str, tokens: &Tokens) -> String {
    if command.starts_with("CLIENT ") {
        let word = |word: &str| word.parse().map_or(word.to_owned(), |id| tokens.real(id).to_string());
        return command.split(' ').map(word).collect::<Vec<_>>().join(" ");
    }
    let part = |part| match part {
        Ok(token) => tokens.real(token).to_string(),
        Err(text) => String::from(text),
    };
    parts(command).into_iter().map(part).collect()
}

fn parts_fit(expected: &str, printed: &str, tokens: &mut Tokens) -> bool {
    let (expected, printed) = (parts(expected), parts(printed));
    expected.len() == printed.len()
        && expected.into_iter().zip(printed).all(|pair| match pair {
            (Ok(shown), Ok(real)) => tokens.stands_for(shown, real),
            (Err(shown), Err(real)) => shown == real,
            _ => false,
        })
}

/// The name of the field that stands in this line, if one does.
fn field(line: &str) -> &str {
    line.strip_suffix('"').and_then(|line| line.rsplit_once('"')).map_or("", |(_, name)| name)
}

/// A line with its integer, if it ends with one that is not negative.
fn integer(line: &str) -> Option<(&str, u64)> {
    let (before, number) = line.rsplit_once("(integer) ")?;
    Some((before, number.parse().ok()?))
}

fn without_numbers(line: &str) -> String {
    line.chars().filter(|c| !c.is_ascii_digit()).collect()
}

fn line_fits(command: &str, above: &str, shown: &str, real: &str, tokens: &mut Tokens) -> bool {
    if let Some(start) = shown.strip_suffix("...") {
        return without_numbers(real).starts_with(&without_numbers(start));
    }
    let name = command.split(' ').next().unwrap_or_default().to_uppercase();
    let is_lease = name == "LOCK.NEXT" && shown.trim_start().starts_with("5) ");

    match (integer(shown), integer(real)) {
        (Some((shown, id)), Some((real, printed))) if above == "client" => {
            shown == real && tokens.stands_for(id, printed)
        }
        (Some((shown, _)), Some((real, _)))
            if matches!(name.as_str(), "PTTL" | "TTL") || CHANCE.contains(&above) || is_lease =>
        {
            shown == real
        }
        _ if name == "CLIENT" || above == "addr" => without_numbers(shown) == without_numbers(real),
        _ => parts_fit(shown, real, tokens),
    }
}

fn fits(command: &str, expected: &[String], printed: &[String], tokens: &mut Tokens) -> bool {
    let mut above = "";
    for (index, shown) in expected.iter().enumerate() {
        if shown.trim() == "..." {
            return (index..=printed.len()).any(|next| {
                let mut attempt = tokens.clone();
                let fit = fits(command, &expected[index + 1..], &printed[next..], &mut attempt);
                if fit {
                    *tokens = attempt;
                }
                fit
            });
        }
        if !printed.get(index).is_some_and(|real| line_fits(command, above, shown, real, tokens)) {
            return false;
        }
        above = field(shown);
    }
    expected.len() == printed.len()
}

/// A session of redis-cli that prints as it does for people.
struct Session {
    cli: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    in_transaction: bool,
}

/// Where a reply ends, as redis-cli prints it.
const MARK: &str = "this is where the reply ends";

impl Session {
    fn start(server: &Server) -> Session {
        let mut cli = Command::new("redis-cli")
            .args(["-p", &server.port().to_string(), "--no-raw"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()
            .expect("redis-cli is there: run `make setup`");
        let (stdin, stdout) = (cli.stdin.take().expect("a pipe"), cli.stdout.take().expect("a pipe"));
        Session { cli, stdin, stdout: BufReader::new(stdout), in_transaction: false }
    }

    fn read(&mut self) -> String {
        let mut line = String::new();
        assert!(self.stdout.read_line(&mut line).expect("text") > 0, "redis-cli has ended");
        line.trim_end().to_owned()
    }

    fn send(&mut self, command: &str) {
        let name = command.split(' ').next().unwrap_or_default().to_uppercase();
        // In a transaction the mark would be queued; every reply is one line there.
        let queued = self.in_transaction && !matches!(name.as_str(), "EXEC" | "DISCARD");
        self.in_transaction = queued || name == "MULTI";
        writeln!(self.stdin, "{command}").expect("redis-cli reads");
        if !self.in_transaction {
            writeln!(self.stdin, "ECHO \"{MARK}\"").expect("redis-cli reads");
        }
    }

    fn reply(&mut self) -> Vec<String> {
        if self.in_transaction {
            return vec![self.read()];
        }
        let mut lines = Vec::new();
        loop {
            let line = self.read();
            if line == format!("\"{MARK}\"") {
                return lines;
            }
            // An empty line follows an error.
            if !tells_how_long(&line) && !line.is_empty() {
                lines.push(line);
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.cli.kill();
        let _ = self.cli.wait();
    }
}

/// The servers and terminals of one document.
struct Stage {
    version: Version,
    servers: BTreeMap<u16, Server>,
    sessions: BTreeMap<(u8, u16), Session>,
    /// Commands without a reply so far, and where they were typed.
    waiting: BTreeMap<u8, (u16, String)>,
    /// The mailbox that was created last.
    mailbox: Option<Mailbox>,
}

impl Stage {
    fn new(version: Version) -> Stage {
        Stage {
            version,
            servers: BTreeMap::new(),
            sessions: BTreeMap::new(),
            waiting: BTreeMap::new(),
            mailbox: None,
        }
    }

    /// Closes all terminals, and empties the servers.
    fn reset(&mut self) {
        self.sessions.clear();
        self.waiting.clear();

        for server in self.servers.values() {
            // Until then, those who waited in the block before could be granted what FLUSHALL frees.
            until_blocked(server, 0);
            server.connect().run("FLUSHALL").assert_ok();
        }
    }

    fn play(&mut self, block: &Block) {
        let mut tokens = Tokens::default();
        let mut here = 1;
        for act in acts(&block.lines) {
            match act {
                Act::Pass(time) => std::thread::sleep(time),
                Act::Close(terminal) => {
                    self.sessions.retain(|(number, _), _| *number != terminal);
                    self.waiting.remove(&terminal);
                }
                Act::Turn { terminal, expected } => {
                    here = terminal;
                    if !expected.is_empty() {
                        let (port, command) = self.waiting.remove(&here).expect("a command waits here");
                        self.compare(block, (here, port), &command, &expected, &mut tokens);
                    }
                }
                Act::Type { port, command, expected } => {
                    let real_command = with_real_tokens(&self.with_real_mailbox(&command), &tokens);
                    self.session(here, port).send(&real_command);

                    if expected.is_empty() {
                        self.waiting.insert(here, (port, command));
                        until_blocked(&self.servers[&port], self.waiting.len());
                    } else {
                        self.compare(block, (here, port), &command, &expected, &mut tokens);
                    }
                }
            }
        }
    }

    fn with_real_mailbox(&self, text: &str) -> String {
        match &self.mailbox {
            Some(mailbox) => text.replace(&mailbox.shown, &mailbox.real),
            None => text.to_owned(),
        }
    }

    fn session(&mut self, terminal: u8, port: u16) -> &mut Session {
        let server = self
            .servers
            .entry(port)
            .or_insert_with(|| Server::builder(self.version).default_user_on().start());
        self.sessions.entry((terminal, port)).or_insert_with(|| Session::start(server))
    }

    fn compare(
        &mut self,
        block: &Block,
        at: (u8, u16),
        command: &str,
        expected: &[String],
        tokens: &mut Tokens,
    ) {
        let printed = self.session(at.0, at.1).reply();
        if command == "LOCK.NEXT NEW 0" {
            self.mailbox = Mailbox::from_replies(expected, &printed);
        }

        let expected: Vec<_> = expected.iter().map(|line| self.with_real_mailbox(line)).collect();
        assert!(
            fits(command, &expected, &printed, tokens),
            "{} shows for {command}:\n{}\non {} it is:\n{}",
            block.place,
            expected.join("\n"),
            self.version,
            printed.join("\n")
        );
    }
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn run_document(path: &Path, at_least: usize) {
    let blocks = blocks(path);
    assert!(blocks.len() >= at_least, "{} has {} blocks", path.display(), blocks.len());
    let is_tutorial = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("tutorial"));

    // The documents show LOCK.GUARD, which 6.2 lacks.
    for version in Version::selected().into_iter().filter(|version| version.has_guard()) {
        let mut stage = Stage::new(version);

        for block in &blocks {
            stage.play(block);
            if !is_tutorial {
                stage.reset();
            }
        }
    }
}

#[test]
fn the_readme_shows_what_happens() {
    run_document(&root().join("README.md"), 1);
    run_document(&root().join("README.zh-CN.md"), 1);
}

fn documents(folder: &str) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(root().join(folder)).expect("a folder");
    let paths = entries.map(|entry| entry.expect("a file").path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "md"))
}

#[test]
fn the_manual_shows_what_happens() {
    documents("docs").for_each(|path| run_document(&path, 0));
}

/// The comparison itself: what it lets through, and what not.
#[test]
fn transcripts_are_compared_with_these_liberties_only() {
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    let check = |command: &str, expected: &str, printed: &str, fit: bool| {
        let found = fits(command, &lines(expected), &lines(printed), &mut Tokens::default());
        assert_eq!(found, fit, "{command}: {expected:?} and {printed:?}");
    };
    check("GET k", "\"v\"", "\"v\"", true);
    check("GET k", "\"v\"", "\"w\"", false);
    check("GET k", "\"v\"", "", false);
    check("LOCK.RELEASE k A", "(integer) 0", "(integer) 1", false);
    check("LOCK.ACQUIRE k A 1", "(integer) 1796058283438067", "(integer) 1796000000000000", true);
    check("LOCK.ACQUIRE k A 1", "(integer) 1796058283438067", "(integer) 5", false);
    check("LOCK.ACQUIRE k A 1", "(integer) 1796058283438067", "(nil)", false);
    let (two, equal) = (
        "(integer) 1796000000000001\n(integer) 1796000000000002",
        "(integer) 1796000000000007\n(integer) 1796000000000007",
    );
    check("X", two, "(integer) 1796000000000005\n(integer) 1796000000000009", true);
    check("X", two, "(integer) 1796000000000009\n(integer) 1796000000000005", false);
    check("X", two, equal, false);
    check("X", equal, two, false);
    check("PTTL k", "(integer) 29996", "(integer) 29999", true);
    check("PTTL k", "(integer) 29996", "(integer) -1", false);
    check("LOCK.INFO k", "1) \"ttl\"\n2) (integer) 5", "1) \"ttl\"\n2) (integer) 77", true);
    check("LOCK.INFO k", "1) \"holds\"\n2) (integer) 5", "1) \"holds\"\n2) (integer) 77", false);
    check("LOCK.NEXT m 0", "5) (integer) 29987", "5) (integer) 29999", true);
    check("LOCK.NEXT m 0", "4) (integer) 1", "4) (integer) 2", false);
    check("LOCK.HELP", "1) a\n...\n9) z", "1) a\n2) b\n9) z", true);
    check("LOCK.HELP", "1) a\n...\n9) z", "1) a\n2) b\n9) y", false);
    check("LOCK.HELP", "...\n3) c\n...", "1) a\n2) b\n3) c\n4) d", true);
    check("LOCK.HELP", "...\n3) c\n...", "1) a\n2) b\n3) d\n4) d", false);
    check("CLIENT LIST", "id=5 addr=127.0.0.1:5 name=a ...", "id=77 addr=127.0.0.1:9 name=a age=4", true);
    check("CLIENT LIST", "id=5 addr=127.0.0.1:5 name=a ...", "id=77 addr=127.0.0.1:9 name=b age=4", false);
}

#[test]
fn transcripts_are_directed_by_their_notes() {
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    let typed = |port, command: &str, reply: &str| Act::Type {
        port,
        command: command.to_owned(),
        expected: lines(reply),
    };
    let play = "# a note
127.0.0.1:6379> PING
PONG

# 20 ms later
127.0.0.1:6380[1](TX)> EXEC
# terminal 2
(nil)
(1.23s)
# 终端 1 关闭";
    let turn = Act::Turn { terminal: 2, expected: lines("(nil)") };
    let pass = Act::Pass(Duration::from_millis(20));
    assert_eq!(
        acts(&lines(play)),
        [typed(6379, "PING", "PONG"), pass, typed(6380, "EXEC", ""), turn, Act::Close(1)]
    );
}
