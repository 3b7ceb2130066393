//! The server's keys as one transaction sees them: opened once, closed together at the end.

use super::events::Events;
use super::loading;
use super::restore::{self, Lost};
use super::slots::slot_of;
use crate::ffi::inner_call::serves;
use crate::ffi::key::Content;
use crate::ffi::main_thread::MainThread;
use crate::ffi::string::OwnedStr;
use crate::ffi::{Ctx, OpenKey, Str};
use crate::server::{clock, role, settings};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use redislock_core::record::{Record, Timing, encode_record, encode_records};
use redislock_core::{Change, Db, Event, Fence, Found, Key, KeyBuf, KeyId, Keyspace, Lock, Millis, Offset};
use smallvec::SmallVec;
use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether the module itself deletes a key now.
static DELETES: AtomicBool = AtomicBool::new(false);

/// Whether the module itself deletes a key now. The server's events about that tell nothing new.
pub(crate) fn is_deleting() -> bool {
    DELETES.load(Ordering::Relaxed)
}

/// Deletes a key, so that nobody takes its lock for a broken one.
pub(crate) fn delete(key: &mut OpenKey<'_>) {
    DELETES.store(true, Ordering::Relaxed);
    key.remove();
    DELETES.store(false, Ordering::Relaxed);
}

/// The last record. Its buffer is kept, so that none is allocated for each.
static RECORD: MainThread<Vec<u8>> = MainThread::new(Vec::new());

/// The keys that one transaction works on.
pub(crate) struct Keys<'a> {
    ctx: Ctx<'a>,
    offset: Offset,
    /// Of the records: they go to replicas, too.
    timing: Timing,
    home: Db,
    selected: Cell<Db>,
    /// Where another value has taken the place of an evicted lock.
    pub(crate) replaced: Vec<KeyBuf>,
    /// The owner that the running LOCK.RELEASE names.
    released: Option<&'a [u8]>,
    /// The keys of the command that runs, of which so many are open. Their names need not be copied.
    named: &'a [Str<'a>],
    named_open: usize,
    /// On a node of a cluster, the slot of those keys: newer servers look for every key there while the command runs.
    slot: Option<u16>,
    /// Nearly always there is one key.
    open: SmallVec<[Open<'a>; 1]>,
    /// The others, by their names. With their hashes, so that a growing table need not hash again.
    ids: HashTable<(u64, KeyId)>,
    /// Which of them is likely to be asked for next.
    next: usize,
    /// The highest token, as the last record had it.
    counter: Fence,
}

struct Open<'a> {
    db: Db,
    name: OwnedStr,
    key: OpenKey<'a>,
    /// Another node serves the key.
    is_elsewhere: bool,
    /// A value of another type lies there that counts as a lock.
    is_foreign: bool,
    is_changed: bool,
    /// Nobody holds the lock any more. Until the key is closed the value waits for its next holder: a hand-off is then
    /// one change of a value, and not the end of one key and the birth of another.
    is_vacant: bool,
    /// When the lock ends, if it has no native TTL and the module watches for that.
    watched: Option<Millis>,
    events: Events,
}

impl Open<'_> {
    fn as_key(&self) -> Key<'_> {
        Key { db: self.db, name: self.name.as_str().as_bytes() }
    }
}

impl<'a> Keys<'a> {
    /// The keys for a transaction in this context. `named` are the keys of the command that runs, if one does.
    pub(crate) fn new(ctx: Ctx<'a>, now: Millis, offset: Offset, named: &'a [Str<'a>]) -> Self {
        let home = ctx.db();
        let slot = named.first().filter(|_| role::is_cluster()).map(|name| slot_of(name.as_bytes()));
        Self {
            ctx,
            offset,
            timing: Timing::transfer(offset, now),
            home,
            selected: Cell::new(home),
            replaced: Vec::new(),
            released: None,
            named,
            named_open: 0,
            slot,
            open: SmallVec::new(),
            ids: HashTable::new(),
            next: 0,
            counter: Fence::default(),
        }
    }

    /// Closes all keys.
    pub(crate) fn close(&mut self) {
        (0..self.open.len()).for_each(|key| self.record_vacant(KeyId(key)));
        for index in 0..self.open.len() {
            self.select(self.open[index].db);
            let open = &mut self.open[index];
            if open.is_vacant {
                delete(&mut open.key);
            }
            open.key.close();
            if open.is_changed {
                self.ctx.signal_modified(open.name.as_str());
            }
        }
    }

    /// Publishes the events, when the keys are closed and other modules may change them.
    pub(crate) fn publish(&self) {
        for open in &self.open {
            self.select(open.db);
            open.events.publish(self.ctx, open.name.as_str(), open.is_vacant);
        }
    }

    fn select(&self, db: Db) {
        if self.selected.replace(db) != db {
            self.ctx.select(db);
        }
    }

    fn open_new(&mut self, key: Key<'_>) -> Open<'a> {
        self.select(key.db);
        let is_meant = |name: &Str<'_>| name.as_bytes() == key.name && key.db == self.home;
        let argument = self.named.get(self.named_open).copied().filter(is_meant);
        self.named_open += usize::from(argument.is_some());
        let name = argument.map_or_else(|| OwnedStr::new(key.name), OwnedStr::hold);
        let mut open = OpenKey::for_writing(self.ctx, name.as_str());
        // The server has sent the command to the right node. Other keys may have moved away. While a slot moves, a lock
        // that is still here is served here.
        let is_elsewhere = role::is_cluster()
            && role::is_primary()
            && argument.is_none()
            && matches!(open.content(), Content::Empty)
            && !serves(self.ctx, name.as_str());
        let is_foreign = settings::FOREIGN_LOCKS.is_on() && open.is_foreign_lock();
        let is_watched = restore::is_watching() && open.native_end().is_none();
        let watched = match open.content() {
            Content::Lock(lock) if is_watched => Some(lock.latest()),
            _ => None,
        };
        let mut open = Open {
            db: key.db,
            name,
            key: open,
            is_elsewhere,
            is_foreign,
            is_changed: false,
            is_vacant: false,
            watched,
            events: Events::default(),
        };
        if let Some(lost) = restore::take(key) {
            match open.key.content() {
                Content::Empty if !is_elsewhere => self.restore_locks(&mut open, lost),
                _ => self.replaced.push(key.to_buf()),
            }
        }
        open
    }

    /// The command that runs is a LOCK.RELEASE of this owner.
    pub(crate) fn set_released(&mut self, owner: &'a [u8]) {
        self.released = Some(owner);
    }

    /// Sends the change of a holder to replicas and the AOF.
    fn write_record(&mut self, key: KeyId, owner: &[u8], change: Change) {
        let open = &self.open[key.0];
        self.select(open.db);
        // The server needs much less work to send the command unchanged than to send a record.
        let is_named = || self.named.iter().any(|name| open.name.is(*name));
        if change == Change::Removed && self.released == Some(owner) && is_named() {
            return self.ctx.replicate_command();
        }
        let record = &mut *RECORD.borrow();
        encode_record(record, &Record { counter: self.counter, owner, change }, self.timing);
        self.ctx.replicate_record(open.name.as_str(), record);
    }

    /// Sends the record of the last holder. It is put off while the lock is vacant, since the record of an exclusive
    /// holder after it says the same.
    fn record_vacant(&mut self, key: KeyId) {
        let open = &mut self.open[key.0];
        let last = match open.key.content() {
            Content::Lock(lock) if open.is_vacant => lock.iter().next().map(|(owner, _)| owner.clone()),
            _ => None,
        };
        if let Some(owner) = last {
            self.write_record(key, owner.as_bytes(), Change::Removed);
        }
    }

    /// Sends the records of all holders. After RESTORE, replicas and the AOF have only the payload, whose times may be
    /// those of another clock.
    fn record_holders(&mut self, key: KeyId) {
        self.select(self.open[key.0].db);

        let open = &mut self.open[key.0];
        if let Content::Lock(lock) = open.key.content() {
            for record in encode_records(lock, self.counter, self.timing) {
                self.ctx.replicate_record(open.name.as_str(), &record);
            }
        }
    }

    /// Gives replicas and the AOF the locks back that the server has taken away and that come back here later.
    pub(crate) fn record_lost(&mut self) {
        restore::record_later(|key, lock| {
            self.select(key.db);
            self.record_all(OwnedStr::new(key.name).as_str(), lock);
        });

        if loading::has_work() {
            loading::append_to_aof(self.ctx);
            self.ctx.select(self.selected.get());
        }
    }

    /// The receiver takes the counter from the fences of the holders. While a server hands over to another one, nothing may
    /// be sent. The other one and the AOF have the lock then.
    fn record_all(&self, name: Str<'_>, lock: &Lock) {
        if Ctx::must_not_replicate() {
            return;
        }
        for record in encode_records(lock, Fence::default(), self.timing) {
            self.ctx.replicate_record(name, &record);
        }
    }

    /// Puts a lock back that the server has taken away, here, on replicas and in the AOF.
    fn restore_locks(&mut self, open: &mut Open<'a>, Lost { lock, is_evicted, .. }: Lost) {
        self.record_all(open.name.as_str(), &lock);
        let (end, latest) = (self.offset.to_wall(lock.last_millisecond()), lock.latest());
        open.key.put(lock);
        open.is_changed = true;

        let is_over = end <= clock::wall_millis();
        if is_evicted || is_over {
            restore::returned(open.as_key());
        }

        if is_over || (is_evicted && restore::ttl_invites_eviction(self.ctx)) {
            restore::watch(open.as_key(), latest);
            open.watched = Some(latest);
        } else {
            open.key.expire_at(end);
        }
    }
}

/// Whatever happens, the caller stays in its database.
impl Drop for Keys<'_> {
    fn drop(&mut self) {
        self.select(self.home);
    }
}

impl Keyspace for Keys<'_> {
    fn reaches(&self, key: Key<'_>) -> bool {
        self.slot.is_none_or(|slot| slot == slot_of(key.name))
    }

    fn reaches_all(&self) -> bool {
        self.slot.is_none()
    }

    fn open(&mut self, key: Key<'_>) -> KeyId {
        // A request goes through its keys in their order, and more than once.
        let is_there = |id: &usize| self.open.get(*id).is_some_and(|open| open.as_key() == key);
        if let Some(id) = [0, self.next].into_iter().find(is_there) {
            self.next = id + 1;
            return KeyId(id);
        }
        let new = KeyId(self.open.len());
        if new.0 > 0 {
            let (hash, is_there) = (hash(key), |(_, id): &(u64, KeyId)| self.open[id.0].as_key() == key);
            match self.ids.entry(hash, is_there, |(hash, _)| *hash) {
                Entry::Vacant(entry) => drop(entry.insert((hash, new))),
                Entry::Occupied(entry) => {
                    let (_, id) = *entry.get();
                    self.next = id.0 + 1;
                    return id;
                }
            }
        }
        let open = self.open_new(key);
        self.open.push(open);
        new
    }

    fn name(&self, key: KeyId) -> Key<'_> {
        self.open[key.0].as_key()
    }

    fn find(&mut self, key: KeyId) -> Found<'_> {
        let open = &mut self.open[key.0];
        match open.key.content() {
            Content::Lock(lock) if !open.is_vacant => Found::Lock(lock),
            Content::Other if open.is_foreign => Found::Foreign,
            Content::Other => Found::OtherType,
            _ if open.is_elsewhere => Found::Elsewhere,
            _ => Found::Nothing,
        }
    }

    fn create(&mut self, key: KeyId, lock: Lock) {
        if !lock.is_exclusive() {
            self.record_vacant(key);
        }
        let open = &mut self.open[key.0];
        open.is_vacant = false;
        match open.key.content() {
            Content::Lock(old) => *old = lock,
            Content::Empty | Content::Other => open.key.put(lock),
        }
    }

    fn free(&mut self, key: KeyId) {
        self.open[key.0].is_vacant = true;
    }

    fn record(&mut self, key: KeyId, owner: &[u8], change: Change, event: Event, counter: Fence) {
        let offset = self.offset;
        self.counter = counter;
        if event == Event::Mirrored {
            self.record_holders(key);
        } else if !self.open[key.0].is_vacant {
            self.write_record(key, owner, change);
        }
        let open = &mut self.open[key.0];
        if moves_deadline(change, event) {
            if !open.is_vacant
                && let Content::Lock(lock) = open.key.content()
            {
                let end = offset.to_wall(lock.last_millisecond());
                open.key.expire_at(end);
            }
            if let Some(end) = open.watched.take() {
                restore::unwatch(open.as_key(), end);
            }
        }
        open.is_changed |= event != Event::Mirrored;
        open.events.add(event);
    }
}

/// Random, so that nobody can choose keys that all have the same hash.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

fn hash(key: Key<'_>) -> u64 {
    HASHER.hash_one((key.db.0, key.name))
}

/// Whether the latest deadline of the lock may be another one than before.
fn moves_deadline(change: Change, event: Event) -> bool {
    match change {
        Change::Removed => true,
        Change::Set(_) => !matches!(event, Event::Released | Event::Downgraded | Event::Fenced),
    }
}
