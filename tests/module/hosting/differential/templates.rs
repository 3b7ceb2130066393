//! The commands that the test sends. A server gets only those whose names it knows.
//!
//! | placeholder | stands for |
//! |---|---|
//! | `%key` | a key that usually has the type of the command's family |
//! | `%any` | a key of any family |
//! | `%lock` | a key of any family, for a lock |
//! | `%same` | the previous key again |
//! | `%value`, `%field`, `%n`, `%db`, `%owner` | one of a few values, fields, small numbers, databases or owners |
//! | `%long`, `%short` | milliseconds: longer than any run, or at most 20 |
//! | `%dump`, `%lock-dump` | the result of DUMP for an ordinary value, or for a lock |
//! | `%mailbox` | the name of a mailbox |
//! | `%serial` | a number that rises |

/// The commands for one type of value.
#[derive(Clone, Copy)]
pub(super) struct Family {
    /// Is part of the names of this family's keys.
    pub(super) letter: char,
    pub(super) templates: &'static [&'static str],
}

pub(super) const LISTS: Family = Family { letter: 'l', templates: LIST_COMMANDS };
pub(super) const SORTED_SETS: Family = Family { letter: 'z', templates: SORTED_SET_COMMANDS };
pub(super) const STREAMS: Family = Family { letter: 'x', templates: STREAM_COMMANDS };

/// The families that share their keys with locks.
pub(super) const FAMILIES: [Family; 5] = [
    Family { letter: 'a', templates: STRING_COMMANDS },
    Family { letter: 'h', templates: HASH_COMMANDS },
    Family { letter: 'e', templates: SET_COMMANDS },
    LISTS,
    SORTED_SETS,
];

const STRING_COMMANDS: &[&str] = &[
    "SET %key %value",
    "SET %any %value",
    "SET %any %value PX %long",
    "SET %any %value NX",
    "SET %any %value XX",
    "SET %key %value GET",
    "SET %key %value IFEQ %value",
    "SETNX %any %value",
    "PSETEX %any %long %value",
    "MSET %any %value %any %value %any %value",
    "MSETNX %any %value %any %value",
    "MSETEX 2 %any %value %any %value PX %long",
    "GET %key",
    "GET %any",
    "MGET %any %any",
    "GETSET %key %value",
    "GETSET %any %value",
    "GETDEL %key",
    "GETDEL %any",
    "GETEX %key PX %long",
    "GETEX %key PERSIST",
    "APPEND %key %value",
    "INCR %key",
    "SETRANGE %key %n %value",
    "SETBIT %key %n 1",
    "BITFIELD %key INCRBY u8 0 %n",
    "BITOP OR %any %key %key",
    "STRLEN %key",
    "DELEX %any",
    "DELEX %key IFEQ %value",
    "DELIFEQ %key %value",
    "PFADD %key %value",
    "PFCOUNT %key",
];

const HASH_COMMANDS: &[&str] = &[
    "HSET %key %field %value",
    "HSET %key %field %value %field %value %field %value",
    "HSETNX %key %field %value",
    "HDEL %key %field %field",
    "HMGET %key %field %field",
    "HGETALL %key",
    "HINCRBY %key %field %n",
    "HPEXPIRE %key %long FIELDS 1 %field",
    "HPEXPIRE %key 0 FIELDS 2 %field %field",
    "HPERSIST %key FIELDS 1 %field",
    "HGETDEL %key FIELDS 1 %field",
    "HSETEX %key PX %long FIELDS 1 %field %value",
    "HGETEX %key PX %long FIELDS 1 %field",
];

const SET_COMMANDS: &[&str] = &[
    "SADD %key %field %field",
    "SREM %key %field %field",
    "SMEMBERS %key",
    "SISMEMBER %key %field",
    "SCARD %key",
    "SMOVE %key %key %field",
    "SUNIONSTORE %any %key %key",
    "SINTERSTORE %any %key %key",
    "SDIFFSTORE %any %key %key",
];

const LIST_COMMANDS: &[&str] = &[
    "LPUSH %key %value",
    "RPUSH %key %value %value",
    "LPOP %key",
    "RPOP %key 2",
    "LRANGE %key 0 -1",
    "LTRIM %key 1 2",
    "LREM %key 0 %value",
    "LSET %key 0 %value",
    "LINSERT %key BEFORE %value %value",
    "LMOVE %key %key LEFT RIGHT",
    "LMPOP 2 %key %key LEFT",
    "SORT %key ALPHA STORE %any",
];

const SORTED_SET_COMMANDS: &[&str] = &[
    "ZADD %key %n %field %n %field",
    "ZREM %key %field",
    "ZINCRBY %key %n %field",
    "ZPOPMIN %key",
    "ZPOPMAX %key 2",
    "ZMPOP 2 %key %key MIN COUNT 2",
    "ZRANGE %key 0 -1 WITHSCORES",
    "ZUNIONSTORE %any 2 %key %key",
    "ZINTERSTORE %any 2 %key %key",
    "ZDIFFSTORE %any 2 %key %key",
    "ZRANGESTORE %any %key 0 1",
    "ZREMRANGEBYRANK %key 0 1",
    "GEOADD %key %n %n %field",
];

const STREAM_COMMANDS: &[&str] = &[
    "XADD %key %serial %field %value",
    "XADD %key MAXLEN 2 %serial %field %value",
    "XLEN %key",
    "XRANGE %key - +",
    "XTRIM %key MAXLEN 0",
    "XGROUP CREATE %key group 0 MKSTREAM",
    "XREADGROUP GROUP group consumer STREAMS %key >",
    "XREADGROUP GROUP group consumer NOACK STREAMS %key >",
    "DEL %key",
];

/// Commands for keys of every type.
pub(super) const GENERIC: &[&str] = &[
    "DEL %any",
    "DEL %any %any %any",
    "UNLINK %any %any",
    "EXISTS %any %any",
    "TOUCH %any",
    "RENAME %any %any",
    "RENAMENX %any %any",
    "MOVE %any %db",
    "PEXPIRE %any %long",
    "PEXPIRE %any -1",
    "EXPIREAT %any 1",
    "PERSIST %any",
    "RESTORE %any 0 %dump REPLACE",
    "RESTORE %any %long %dump REPLACE",
    "RESTORE %any 1 %dump REPLACE ABSTTL",
    "MEMORY USAGE %any",
    "OBJECT ENCODING %any",
    "DUMP %any",
    "PUBLISH news %value",
];

/// These can tell a lock from the stream that stands for it on the plain server: a lock has a TTL, and can't be copied.
/// So they meet locks only in [`TIMED`] and [`OVER_LOCKS`].
pub(super) const NOT_FOR_LOCKS: &[&str] = &[
    "TYPE %any",
    "COPY %any %any",
    "COPY %any %any REPLACE",
    "COPY %any %any DB %db REPLACE",
    "SET %any %value KEEPTTL",
    "PEXPIRE %any %long XX",
];

/// Commands whose effect depends on time or chance.
pub(super) const TIMED: &[&str] = &[
    "LOCK.ACQUIRE %lock %owner %short",
    "LOCK.ACQUIRE %lock %owner %long",
    "LOCK.ACQUIRE %lock %owner %short SHARED",
    "LOCK.ACQUIRE %lock %owner %long SHARED LIMIT 3",
    "LOCK.ACQUIRE %lock %owner %short WAIT %short VIA %mailbox %serial",
    "LOCK.ACQUIRE %lock %owner %long WAIT %short VIA %mailbox %serial",
    "LOCK.REENTER %lock %owner %long",
    "LOCK.RENEW %lock %owner %short",
    "LOCK.RENEW %lock %owner %long",
    "LOCK.RELEASE %lock %owner",
    "LOCK.RELEASE %lock %owner ALL",
    "LOCK.MACQUIRE 2 %lock %lock %owner %long",
    "LOCK.MRENEW 2 %lock %lock %owner %short",
    "LOCK.MRELEASE 2 %lock %lock %owner",
    "LOCK.DOWNGRADE %lock %owner",
    "LOCK.FENCE %lock %owner %n",
    "LOCK.BREAK %lock",
    "LOCK.INFO %lock",
    "LOCK.WAITERS %lock",
    "LOCK.BUSY",
    "LOCK.LOG",
    "LOCK.GUARD %lock %owner SET %any %value",
    "LOCK.GUARD %lock %owner RENAME %any %any",
    "LOCK.GUARD %lock %owner PEXPIRE %any %short",
    "SET %any %value PX %short",
    "SET %any %value KEEPTTL",
    "PEXPIRE %any %short",
    "PEXPIRE %lock 1",
    "DEL %lock",
    "TYPE %lock",
    "COPY %any %any REPLACE",
    "HPEXPIRE %any %short FIELDS 1 %field",
    "SPOP %any",
    "RANDOMKEY",
    "SCAN 0 COUNT 50",
    "DBSIZE",
];

/// Further such commands, which write a value to the key of a lock.
pub(super) const OVER_LOCKS: &[&str] = &[
    "RESTORE %lock 0 %lock-dump REPLACE",
    "RESTORE %lock %short %lock-dump REPLACE",
    "LOCK.GUARD %lock %owner SET %same %value",
    "LOCK.GUARD %lock %owner RENAME %same %any",
];

/// What the clients in the background send. Each wait is short.
pub(super) const WAITS: &[&str] = &[
    "LOCK.ACQUIRE %lock %owner %short WAIT %short",
    "LOCK.ACQUIRE %lock %owner %short SHARED WAIT %short",
    "LOCK.ACQUIRE %lock %owner %long SESSION",
    "LOCK.ACQUIRE %lock %owner %long WAIT %short SESSION",
    "LOCK.MACQUIRE 2 %lock %lock %owner %short WAIT %short",
    "BLPOP %any %any 0.02",
    "BLMOVE %any %any LEFT RIGHT 0.02",
    "BZPOPMIN %any 0.02",
];
