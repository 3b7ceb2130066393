//! Reads stories, and translates their requests to commands.

/// The real milliseconds for one millisecond of a story. A whole story is played in less, so no lease expires.
pub(super) const TIME_SCALE: i64 = 60_000;

/// The steps that a real server can play, apart from requests.
const SUPPORTED_STEPS: [&str; 13] = [
    "look", "stream", "bound", "break", "del", "set", "rename", "flush", "swap", "close", "gone", "unblock",
    "retire",
];

pub(super) struct Story {
    pub(super) name: String,
    text: String,
}

impl Story {
    /// The stories of a file that a real server can play.
    pub(super) fn load_playable(file: &str) -> Vec<Self> {
        let path = format!("{}/crates/core/stories/{file}.txt", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));

        text.split("\n== ")
            .skip(1)
            .filter_map(|story| story.split_once('\n'))
            .map(|(name, text)| Self { name: name.to_owned(), text: text.to_owned() })
            .filter(|story| story.steps().all(|step| step.is_playable()))
            .collect()
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = Step<'_>> {
        let lines = self.text.lines().map(str::trim);
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(Step::parse)
    }
}

/// One line of a story.
pub(super) struct Step<'a> {
    pub(super) words: Vec<&'a str>,
    /// The text after the arrow.
    pub(super) expected: &'a str,
}

impl<'a> Step<'a> {
    fn parse(line: &'a str) -> Self {
        let (action, expected) = line.split_once("->").unwrap_or((line, ""));
        Self { words: action.split_whitespace().collect(), expected: expected.trim() }
    }

    /// A request begins with its owner, whose name is in capitals.
    pub(super) fn is_request(&self) -> bool {
        self.words[0].chars().all(char::is_uppercase)
    }

    /// Whether an integer reply to this step is a count, and not a token.
    pub(super) fn returns_count(&self) -> bool {
        matches!(self.words[..], ["break", ..] | [_, "release", ..])
    }

    fn is_playable(&self) -> bool {
        let words = &self.words;
        if !self.is_request() {
            return SUPPORTED_STEPS.contains(&words[0]);
        }

        // A blocked connection could not send the later requests of its session.
        let blocks_session = words.contains(&"session") && words.contains(&"wait");
        // In a story, that wait ends at once. For the server, 0 means no timeout.
        let has_zero_wait = words.windows(2).any(|pair| pair == ["wait", "0"]);
        // Real tokens come from the clock, so a story can't name a new one.
        let chooses_token = words[1] == "fence";
        // A command reaches the keys of one database only.
        let keys = Key::parse_list(words[2]);
        let spans_databases = keys.iter().any(|key| key.db != keys[0].db);

        !(blocks_session || has_zero_wait || chooses_token || spans_databases)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Key<'a> {
    pub(super) db: u32,
    pub(super) name: &'a str,
}

impl<'a> Key<'a> {
    /// Parses `k`, which is in database 0, or `1:k`.
    pub(super) fn parse(word: &'a str) -> Self {
        let (db, name) = word.split_once(':').unwrap_or(("0", word));
        Self { db: db.parse().expect("the number of a database"), name }
    }

    fn parse_list(word: &'a str) -> Vec<Self> {
        word.split(',').map(Self::parse).collect()
    }
}

/// A step such as `A acquire k 100 wait ever`, as a command.
pub(super) struct Request<'a> {
    pub(super) owner: &'a str,
    pub(super) db: u32,
    pub(super) command: Vec<String>,
    /// The story's name for the connection that must send it, if it has the option SESSION.
    pub(super) session: Option<&'a str>,
}

impl<'a> Request<'a> {
    pub(super) fn parse(words: &[&'a str]) -> Self {
        let [owner, verb, keys, ref options @ ..] = *words else { panic!("no request: {words:?}") };
        let keys = Key::parse_list(keys);

        let mut command = match keys.len() {
            1 => vec![format!("LOCK.{verb}")],
            count => vec![format!("LOCK.M{verb}"), count.to_string()],
        };
        command.extend(keys.iter().map(|key| key.name.to_owned()));
        command.push(owner.to_owned());

        let mut request = Self { owner, db: keys[0].db, command, session: None };
        request.add_options(options);
        request
    }

    fn add_options(&mut self, options: &[&'a str]) {
        let mut words = options.iter().copied();

        while let Some(option) = words.next() {
            let mut value = || words.next().unwrap_or_else(|| panic!("{option} needs a value"));

            match option {
                "session" => {
                    self.session = Some(value());
                    self.push(&["SESSION"]);
                }
                "wait" => match value() {
                    "ever" => self.push(&["WAIT", "0"]),
                    timeout => self.push(&["WAIT", &scaled(timeout)]),
                },
                "holding" => {
                    let owners: Vec<&str> = value().split(',').collect();
                    self.push(&[option, &owners.len().to_string()]);
                    self.push(&owners);
                }
                "hold" | "limit" | "permits" => self.push(&[option, value()]),
                "shared" | "all" | "gt" => self.push(&[option]),
                ttl => self.push(&[&scaled(ttl)]),
            }
        }
    }

    fn push(&mut self, arguments: &[&str]) {
        self.command.extend(arguments.iter().map(|argument| (*argument).to_owned()));
    }
}

fn scaled(millis: &str) -> String {
    (millis.parse::<i64>().expect("a time") * TIME_SCALE).to_string()
}
