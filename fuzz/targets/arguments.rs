//! The arguments of every command are read without a panic, and what is read keeps its bounds.
//!
//! The module's own parser is built here, file by file. Beside it stands what the server gives it: strings, whose type
//! only the server knows, and the context, which is not needed to read them.
#![no_main]

extern crate self as redis_module;

#[allow(dead_code, reason = "the module uses the rest")]
#[path = "../../src/commands/arguments.rs"]
mod arguments;
#[allow(dead_code, reason = "the module uses the rest")]
#[path = "../../src/ffi/command_spec.rs"]
mod command_spec;
#[allow(dead_code, reason = "the module uses the rest")]
#[path = "../../src/reply.rs"]
mod reply;
#[allow(dead_code, reason = "the module uses the rest")]
#[path = "../../src/ffi/string.rs"]
mod string;

use arguments::Args;
use command_spec::{KeySpec, Spec};
use libfuzzer_sys::fuzz_target;
use reply::Error;
use std::ffi::c_int;

/// The server's strings.
#[allow(non_upper_case_globals, non_snake_case, reason = "the server's names")]
pub mod raw {
    use std::ffi::{c_char, c_void};

    pub struct RedisModuleString(pub(crate) Vec<u8>);

    pub(crate) unsafe fn RedisModule_StringPtrLen(
        string: *const RedisModuleString,
        len: *mut usize,
    ) -> *const c_char {
        // SAFETY: the caller's promise: a string that lives, and a place for its length.
        unsafe {
            *len = (*string).0.len();
            (*string).0.as_ptr().cast()
        }
    }

    pub(crate) unsafe fn RedisModule_CreateString(
        _: *mut c_void,
        _: *const c_char,
        _: usize,
    ) -> *mut RedisModuleString {
        unreachable!("no argument is made here")
    }

    pub(crate) unsafe fn RedisModule_FreeString(_: *mut c_void, _: *mut RedisModuleString) {}
}

mod api {
    macro_rules! required {
        ($name:ident) => {
            redis_module::raw::$name
        };
    }
    pub(crate) use required;
}

mod ffi {
    pub(crate) use crate::command_spec;
    pub(crate) use crate::string::{self, Str};

    /// Where replies go.
    pub(crate) struct Ctx;

    #[allow(dead_code, reason = "the module uses them")]
    impl Ctx {
        pub(crate) fn reply_int(&self, _: i64) {}
        pub(crate) fn reply_array(&self, _: usize) {}
        pub(crate) fn reply_map(&self, _: usize) {}
        pub(crate) fn reply_bytes(&self, _: &[u8]) {}
        pub(crate) fn reply_null(&self) {}
        pub(crate) fn reply_status(&self, _: &std::ffi::CStr) {}
        pub(crate) fn wrong_arity(&self) {}
        pub(crate) fn reply_error(&self, _: &str) {}
    }
}

mod server {
    pub(crate) mod settings {
        pub(crate) struct MaxTtl;

        impl MaxTtl {
            pub(crate) fn get(&self) -> u64 {
                86_400_000
            }
        }

        pub(crate) static MAX_TTL: MaxTtl = MaxTtl;
    }
}

/// A command that has all options.
static SPEC: Spec = Spec {
    name: c"",
    usage: "numkeys key [key ...] owner ttl [SHARED [LIMIT n [PERMITS k]]] [WAIT timeout] [SESSION] [HOLD n | ALL] [COUNT n | RESET] \
            [VIA mailbox id] [HOLDING numowners owner [owner ...]] [CLOSE] [RECLAIM token] [GT]",
    summary: c"",
    since: c"",
    complexity: c"",
    flags: c"",
    categories: "",
    keys: KeySpec::None,
};

/// Reads what the commands read, in their order.
fn read(kind: u8, args: &mut Args<'_>) -> Result<(), Error> {
    if kind & 1 == 0 {
        args.key()?;
    } else {
        let keys = args.keys()?;
        assert!((1..=1_024).contains(&keys.len()));
    }
    let owner = args.owner()?;
    assert!((1..=512).contains(&owner.len()));
    if kind & 2 == 0 {
        // A lease runs to the end of its last millisecond.
        assert!((2..=server::settings::MAX_TTL.get() + 1).contains(&args.ttl()?.get().as_millis()));
    }
    if kind & 4 == 0 {
        args.fence("token")?;
        return args.end();
    }
    let options = args.options()?;
    assert!(options.shared || options.limit.is_none());
    let limit = options.limit.and_then(|limit| limit.get());
    assert!((1..=limit.unwrap_or(1)).contains(&options.mode()?.permits()));
    assert!(!options.all || options.hold.is_none());
    assert!(options.wait.is_none_or(|wait| wait.as_millis() < 1 << 53));
    assert!(options.via.is_none_or(|via| (1..1 << 53).contains(&via.request) && !options.session));
    assert!(options.reclaim.is_none() || !options.session);
    assert!(options.holding.len() <= 64);
    assert!(options.holding.iter().all(|owner| (1..=512).contains(&owner.len())));
    args.end()
}

// The first byte says which arguments are wanted, the others are the arguments, with line feeds between them.
fuzz_target!(|bytes: &[u8]| {
    let Some((kind, words)) = bytes.split_first() else { return };
    let mut words: Vec<_> =
        words.split(|byte| *byte == b'\n').map(|word| raw::RedisModuleString(word.to_vec())).collect();
    let mut argv: Vec<*mut raw::RedisModuleString> = words.iter_mut().map(|word| &raw mut *word).collect();
    let count = c_int::try_from(argv.len()).expect("an input is small");
    // SAFETY: the strings live longer than the arguments, and nobody changes them.
    let argv = unsafe { string::Argv::from_raw(argv.as_mut_ptr(), count) };
    if let Err(Error::Text(text)) = read(*kind, &mut Args::new(argv, &SPEC, const { &SPEC.options() })) {
        assert!(text.bytes().all(|byte| (b' '..=b'~').contains(&byte)), "not a line of plain text: {text:?}");
    }
});
