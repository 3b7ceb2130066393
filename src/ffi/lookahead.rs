//! Peeks at the next byte of a dump.
//!
//! Two releases wrote encoding 1. Beside the keys, the first one stored one number, and the second one stored more. The
//! server's API can't tell whether more follows, and a read past the end fails the whole load. So this file reads one
//! byte from the server's stream itself, and gives it back at the server's next read. That works for files and sockets.
//!
//! This is the only place that knows structs of the server. It runs only for dumps of encoding 1.

use super::api::required;
use redis_module::raw;
use std::ffi::{c_int, c_void};
use std::sync::Mutex;

/// Reads exactly so many bytes. Returns 0 if it can't.
type Read = unsafe extern "C" fn(*mut Stream, *mut u8, usize) -> usize;

/// The first field of the server's `rio`.
#[repr(C)]
struct Stream {
    read: Read,
}

/// The first fields of the server's `RedisModuleIO`, on all supported servers.
#[repr(C)]
struct Io {
    bytes: usize,
    stream: *mut Stream,
    data_type: *mut c_void,
    error: c_int,
    ctx: *mut raw::RedisModuleCtx,
}

/// The byte with which the server ends the data of a module.
const END: u8 = 0;

/// The byte that was read ahead, and the stream's own function. The server's next read may come outside of any callback.
static AHEAD: Mutex<Option<(u8, Read)>> = Mutex::new(None);

/// Whether the module's data ends here; `None` if the stream is broken, or the server has other structs.
///
/// # Safety
/// `io` is the server's, for a load that runs now.
pub(super) unsafe fn is_at_end(io: *mut raw::RedisModuleIO) -> Option<bool> {
    // SAFETY: a living io. The stream is followed only if the context lies where `Io` expects it.
    unsafe {
        let ctx = required!(RedisModule_GetContextFromIO)(io);
        let io = io.cast::<Io>().read();
        if io.ctx != ctx || io.error != 0 {
            return None;
        }

        let (read, mut byte) = ((*io.stream).read, END);
        if read(io.stream, &raw mut byte, 1) == 0 {
            return None;
        }

        *AHEAD.lock().ok()? = Some((byte, read));
        (*io.stream).read = read_with_saved_byte;
        Some(byte == END)
    }
}

/// Replaces the stream's function for one read, and returns the saved byte first. The server adds the byte to its checksum now, as if nobody had read it before.
unsafe extern "C" fn read_with_saved_byte(stream: *mut Stream, buffer: *mut u8, length: usize) -> usize {
    let Some((byte, read)) = AHEAD.lock().ok().and_then(|mut ahead| ahead.take()) else { return 0 };

    // SAFETY: the server's stream, and its buffer of `length` bytes. It never asks for none.
    unsafe {
        (*stream).read = read;
        *buffer = byte;

        if length == 1 { 1 } else { read(stream, buffer.add(1), length - 1) }
    }
}
