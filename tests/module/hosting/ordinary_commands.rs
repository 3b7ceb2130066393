//! A seeded stream of ordinary commands, whose replies depend neither on time nor on the order of a hash table.

/// `%s`, `%l`, `%h`, `%t`, `%z`, `%x` and `%p` stand for a key that usually has that type, and `%k` for any of them. `%n` is a
/// small number, `%d` a database, `%v` a value, and `%i` a number that rises.
const COMMANDS: &str = "\
    SET %s %v|SET %s %n EX 9000|SET %k %v KEEPTTL|SET %s %v NX PX 9000000|GET %s|GET %k|GETDEL %s|GETEX %s PERSIST|\
    GETEX %s EX 9000|INCR %s|APPEND %s %v|MSET %s %v %s %v|MGET %s %k|SETBIT %s %n 1|BITOP OR %s %s %s|\
    RPUSH %l %v %n|LPOP %l|LRANGE %l 0 -1|LMOVE %l %l LEFT RIGHT|LTRIM %l 1 %n|SORT %l ALPHA STORE %l|\
    HSET %h %n %v|HDEL %h %n|HINCRBY %h %n 2|HMGET %h %n %n|HEXPIRE %h 9000 FIELDS 1 %n|HEXPIRE %h 0 FIELDS 1 %n|\
    SADD %t %n %v|SREM %t %n|SISMEMBER %t %n|SMOVE %t %t %n|SINTERSTORE %t %t %t|\
    ZADD %z %n %v|ZPOPMIN %z|ZRANGE %z 0 -1 WITHSCORES|ZUNIONSTORE %z 2 %z %z|GEOADD %z %n %n %v|\
    XADD %x MAXLEN 3 %i f %v|XRANGE %x - +|XGROUP CREATE %x g 0 MKSTREAM|XREADGROUP GROUP g c STREAMS %x >|\
    PFADD %p %v|PFCOUNT %p|\
    DEL %k %k|UNLINK %k|EXISTS %k|TYPE %k|EXPIRE %k 9000|PEXPIREAT %k 1|PERSIST %k|RENAME %k %k|RENAMENX %k %k|\
    MOVE %k %d|MOVE %s %d|COPY %k %k REPLACE|COPY %s %s DB %d REPLACE|SELECT %d|SELECT %d|SWAPDB 1 2|PUBLISH news %v|GET";

/// Commands that block, with a command that ends the wait. No other command uses their key.
const WAITS: [Wait; 4] = [
    Wait { blocks: "BLPOP jobs 0", wakes: "RPUSH jobs job" },
    Wait { blocks: "BLMOVE jobs done LEFT RIGHT 0", wakes: "RPUSH jobs job" },
    Wait { blocks: "BZPOPMIN jobs 0", wakes: "ZADD jobs 1 job" },
    Wait { blocks: "XREAD BLOCK 0 STREAMS jobs $", wakes: "XADD jobs 1 f job" },
];

pub(super) const DATABASES: usize = 3;

#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) blocks: &'static str,
    pub(super) wakes: &'static str,
}

pub(super) struct Generator {
    state: u64,
    count: u64,
    templates: Vec<&'static str>,
}

impl Generator {
    pub(super) fn new(seed: u64, copies_between_databases: bool) -> Self {
        let is_wanted = |template: &&str| copies_between_databases || !template.contains(" DB ");
        Self { state: seed, count: 0, templates: COMMANDS.split('|').filter(is_wanted).collect() }
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(self.state >> 33).expect("31 bits") % bound
    }

    pub(super) fn wait(&mut self) -> Wait {
        WAITS[self.below(WAITS.len())]
    }

    pub(super) fn command(&mut self) -> String {
        let index = self.below(self.templates.len());
        self.fill(self.templates[index])
    }

    /// A script of three commands. It has no spaces, so it is one word.
    pub(super) fn script(&mut self) -> String {
        let calls = [(); 3].map(|()| format!("redis.pcall('{}')", self.command().replace(' ', "','")));
        format!("EVAL return{{{}}} 0", calls.join(","))
    }

    /// Replaces the placeholders of a command.
    pub(super) fn fill(&mut self, template: &str) -> String {
        self.count += 1;

        let words = template.split(' ').map(|word| match word.strip_prefix('%') {
            None => word.to_owned(),
            Some("n") => self.below(5).to_string(),
            Some("d") => self.below(DATABASES).to_string(),
            Some("v") => "v".repeat(1 + 20 * self.below(5)),
            Some("i") => self.count.to_string(),
            Some("k") => format!("{}{}", ["s", "l", "h", "t", "z", "x", "p"][self.below(7)], self.below(3)),
            Some(kind) => format!("{kind}{}", self.below(3)),
        });

        words.collect::<Vec<_>>().join(" ")
    }
}
