//! Grants that were told a moment ago, until it is sure that their clients have heard of them.
//!
//! The server may know that a connection is over and close it only at the end of this turn of its event loop. It then
//! discards the reply without an error. The write of the reply may also fail in that moment. So when a connection
//! closes between the reply and the next thing that happens, its client has not heard, and the lock is handed on. When
//! it closes later, its client has heard, and may have begun its work.
//!
//! The next thing is a command, or the next turn. Redis 6.2 does not tell of turns. There a timer ends the time of
//! doubt. It comes early enough, since the server closes broken connections at the end of a turn.

use crate::ffi::command_filter::{self, Filter};
use crate::ffi::event_loop;
use crate::ffi::main_thread::MainThread;
use redislock_core::Note;

static UNCONFIRMED: MainThread<Unconfirmed> =
    MainThread::new(Unconfirmed { grants: Vec::new(), watch: None });

/// After how many ticks of the server without an answer, about a second, the watch ends.
const QUIET_TICKS: u32 = 10;

struct Unconfirmed {
    /// The connections that were told of a grant, and the notes that take it back.
    grants: Vec<(u64, Note)>,
    watch: Option<Watch>,
}

/// What tells of the next thing that happens. It costs each command and each turn a little, so it is there only while
/// waiters are being answered.
struct Watch {
    commands: Option<Filter>,
    turns: bool,
    quiet_ticks: u32,
}

/// Watches for what happens next. Returns whether the event loop tells of its turns.
pub(crate) fn watch() -> bool {
    let mut unconfirmed = UNCONFIRMED.borrow();
    let watch = unconfirmed.watch.get_or_insert_with(|| Watch {
        commands: command_filter::add(),
        turns: event_loop::watch_turns(),
        quiet_ticks: 0,
    });
    watch.quiet_ticks = 0;
    watch.turns
}

/// A grant was told to this connection. Returns whether a drain in the next turn must end the time of doubt.
pub(crate) fn told(connection: u64, take_back: Note) -> bool {
    let is_first = {
        let grants = &mut UNCONFIRMED.borrow().grants;
        grants.push((connection, take_back));
        grants.len() == 1
    };
    !watch() && is_first
}

/// A connection has closed. Returns the notes about grants that its client has not heard of.
pub(crate) fn closed(connection: u64) -> Vec<Note> {
    let grants = &mut UNCONFIRMED.borrow().grants;
    grants.extract_if(.., |(told, _)| *told == connection).map(|(_, take_back)| take_back).collect()
}

/// The next thing happens: whoever was told before it has heard.
pub(crate) fn confirm() {
    UNCONFIRMED.borrow().grants.clear();
}

/// Returns whether [`end_watch`] should be called, from a timer.
pub(crate) fn count_quiet_tick() -> bool {
    UNCONFIRMED.borrow().watch.as_mut().is_some_and(|watch| {
        watch.quiet_ticks += 1;
        watch.quiet_ticks >= QUIET_TICKS
    })
}

/// Ends the watch when nobody was answered for a while. Returns whether the event loop no longer tells of its turns.
pub(crate) fn end_watch() -> bool {
    let is_quiet = |watch: &mut Watch| watch.quiet_ticks >= QUIET_TICKS;
    let Some(Watch { commands, turns, .. }) = UNCONFIRMED.borrow().watch.take_if(is_quiet) else {
        return false;
    };
    if let Some(filter) = commands {
        filter.remove();
    }
    if turns {
        event_loop::ignore_turns();
    }
    turns
}
