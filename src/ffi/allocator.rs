//! Rust allocates through the server, so that INFO MEMORY and `maxmemory` count it.
//!
//! The server's allocator takes no alignment. Most builds align a block to 16 bytes if its size is a multiple of that.
//! But a server that uses musl's `malloc` stores the size before each block, and so aligns only to 8. On x86-64, a
//! hash table in such a block crashes. So does a panic: the unwinder needs 16 for its exception, although Rust asks for 8.

use std::alloc::{GlobalAlloc, Layout};
use std::sync::LazyLock;

use redis_module::alloc::RedisAlloc;

/// What C code expects of `malloc`.
const MALLOC_ALIGNMENT: usize = 16;

/// Whether this server aligns as `malloc` does. One block shows it, since the stored size shifts all of them.
static IS_SERVER_ALIGNED: LazyLock<bool> = LazyLock::new(|| {
    let probe = Layout::new::<[u8; MALLOC_ALIGNMENT]>();

    // SAFETY: the layout is not empty, and the block is freed with it.
    let address = unsafe {
        let block = RedisAlloc.alloc(probe);
        RedisAlloc.dealloc(block, probe);
        block.addr()
    };

    address.is_multiple_of(MALLOC_ALIGNMENT)
});

/// The server's allocator, with the alignment that Rust and C code need.
pub(crate) struct Allocator;

/// Whether a value lies inside a larger block of the server, and not at its start.
pub(super) fn needs_padding(layout: Layout) -> bool {
    layout.align() > MALLOC_ALIGNMENT || !*IS_SERVER_ALIGNED
}

fn alignment(layout: Layout) -> usize {
    layout.align().max(MALLOC_ALIGNMENT)
}

/// A larger block, which has room for the aligned value and for a pointer before it.
fn padded(layout: Layout) -> Option<Layout> {
    Layout::from_size_align(layout.size() + alignment(layout), align_of::<*mut u8>()).ok()
}

// SAFETY: each value lies inside a block of the server, and is aligned as its layout says. `needs_padding` gives the
// same answer when the value is freed.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if !needs_padding(layout) {
            // SAFETY: the caller's promise.
            return unsafe { RedisAlloc.alloc(layout) };
        }

        alloc_padded(layout)
    }

    unsafe fn dealloc(&self, value: *mut u8, layout: Layout) {
        if !needs_padding(layout) {
            // SAFETY: the caller's promise.
            return unsafe { RedisAlloc.dealloc(value, layout) };
        }

        // SAFETY: the caller's promise.
        unsafe { dealloc_padded(value, layout) };
    }
}

#[cold]
fn alloc_padded(layout: Layout) -> *mut u8 {
    let Some(padded) = padded(layout) else { return std::ptr::null_mut() };

    // SAFETY: the server ends the process if it has no memory, so the block exists. It is aligned for a pointer, so
    // the value begins at least one pointer and at most one alignment after its start.
    unsafe {
        let block = RedisAlloc.alloc(padded);
        let value = block.add(alignment(layout) - block.addr() % alignment(layout));
        value.cast::<*mut u8>().sub(1).write(block);
        value
    }
}

/// # Safety
/// `alloc_padded` has returned `value` for this layout, and nobody uses it afterwards.
#[cold]
unsafe fn dealloc_padded(value: *mut u8, layout: Layout) {
    if let Some(padded) = padded(layout) {
        // SAFETY: `alloc_padded` has stored the start of the block before the value.
        unsafe { RedisAlloc.dealloc(value.cast::<*mut u8>().sub(1).read(), padded) };
    }
}
