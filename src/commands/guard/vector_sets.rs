//! Refuses the commands for Redis 8's vector sets that would go on in a thread.
//!
//! VSIM, and VADD with CAS, block their client even where that is forbidden. Many of their forms need no thread, though,
//! and programs may rely on those.

use super::inner::{INNER, is_inner};
use crate::commands::call::{Call, Error};
use crate::ffi::inner_call::{is_in_vector_set, server_setting};
use crate::ffi::key::Content;
use crate::ffi::string::{Argv, decimal};
use crate::ffi::{Ctx, QueryCtx};

/// Where both commands have their key, and where the description of their vector begins.
const KEY: usize = INNER + 1;
const VECTOR: usize = INNER + 2;

/// Checks the inner command.
///
/// # Errors
/// It would use a thread.
pub(super) fn refuse_threads(call: &Call<'_>) -> Result<(), Error> {
    if is_inner(call.argv, &["VSIM"]) && searches_in_thread(call) {
        return Err(Error::new(
            "ERR LOCK.GUARD can't guard a VSIM that blocks its client to search in a thread. Add NOTHREAD",
        ));
    }
    if is_inner(call.argv, &["VADD"]) && adds_in_thread(call) {
        return Err(Error::new(
            "ERR LOCK.GUARD can't guard a VADD that blocks its client to insert in a thread. Leave out CAS",
        ));
    }

    Ok(())
}

/// `VSIM key (ELE element | FP32 blob | VALUES n value ...) [option ...]`
fn searches_in_thread(call: &Call<'_>) -> bool {
    // As a value of the vector or of an option, this word is a syntax error, which needs no thread either.
    let has_nothread = (VECTOR + 2..call.argv.len()).any(|index| is_word(call.argv, index, "NOTHREAD"));
    if has_nothread || !are_threads_used(call.ctx) {
        return false;
    }

    has_element(call, VECTOR + 1).is_some_and(|is_found| is_found || !is_word(call.argv, VECTOR, "ELE"))
}

/// `VADD key [REDUCE n] (FP32 blob | VALUES n value ...) element [option ...]`
fn adds_in_thread(call: &Call<'_>) -> bool {
    let Some(element) = index_of_added(call.argv) else { return false };

    // The server ignores CAS when it creates the set or updates an element.
    has_cas(call.argv, element + 1) && are_threads_used(call.ctx) && has_element(call, element) == Some(false)
}

/// Where VADD has its element; `None` if the command is malformed.
fn index_of_added(argv: Argv<'_>) -> Option<usize> {
    let format = if is_word(argv, VECTOR, "REDUCE") { VECTOR + 2 } else { VECTOR };
    let values = if is_word(argv, format, "VALUES") { decimal(argv.get(format + 1)?.as_bytes())? } else { 0 };

    usize::try_from(values).ok()?.checked_add(format + 2).filter(|index| *index < argv.len())
}

/// Whether CAS is among the options of VADD that begin at `index`. Only SETATTR accepts that word as its value.
fn has_cas(argv: Argv<'_>, mut index: usize) -> bool {
    while index < argv.len() {
        if is_word(argv, index, "CAS") {
            return true;
        }

        index += if is_word(argv, index, "SETATTR") { 2 } else { 1 };
    }

    false
}

fn are_threads_used(ctx: &QueryCtx) -> bool {
    let flags = ctx.flags();
    if flags.is_multi() || flags.is_script() || !Ctx::has_module(c"vectorset") {
        return false;
    }

    server_setting(ctx, c"vset-force-single-threaded-execution").is_none_or(|setting| setting != "yes")
}

/// Whether the argument at `index` is an element of the command's vector set; `None` if there is no such set.
fn has_element(call: &Call<'_>, index: usize) -> Option<bool> {
    let key = call.argv.get(KEY)?;
    let is_found = is_in_vector_set(call.ctx, key, call.argv.get(index)?)?;
    let is_missing = matches!(call.ctx.peek(call.db, key).content(), Content::Empty);

    (!is_missing).then_some(is_found)
}

/// Compares an argument as the server does: in any case, and only up to a NUL byte.
fn is_word(argv: Argv<'_>, index: usize, word: &str) -> bool {
    let text = argv.get(index).and_then(|arg| arg.as_bytes().split(|byte| *byte == 0).next());
    text.is_some_and(|text| text.eq_ignore_ascii_case(word.as_bytes()))
}
