//! The inner command of LOCK.GUARD: its keys, its call with the caller's rights, and its reply.

use super::api::{optional, required};
use super::caller::IS_GUARDING;
use super::command_spec::KeyPosition;
use super::context::Ctx;
use super::inner_call::{CallReply, forward, send};
use super::late_reply;
use super::rights::WriteCtx;
use super::string::Argv;
use redis_module::raw;
use std::ffi::{CStr, CString, c_int};
use std::io;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};

/// How the server runs the inner command. It always checks the caller's rights and the memory limit.
#[derive(Clone, Copy)]
pub(crate) enum Mode {
    /// The command must not block.
    Plain,
    /// The server also refuses commands that scripts may not run, and writes that it would not accept from a client now.
    Script,
    /// With the checks for scripts, but the command may block. Its caller then waits for the reply. Only for Valkey.
    LateReply,
}

/// Whether the server can run a command with the rights of the caller: from Redis 7.0 on.
pub(crate) fn can_run_as_caller() -> bool {
    optional!(RedisModule_ACLCheckCommandPermissions).is_some()
}

/// A user with all rights except those of administrators.
static NON_ADMIN: AtomicPtr<raw::RedisModuleUser> = AtomicPtr::new(null_mut());

fn non_admin() -> *mut raw::RedisModuleUser {
    if NON_ADMIN.load(Ordering::Relaxed).is_null() {
        // SAFETY: the texts are copied. The user is never freed, since the module is never unloaded.
        unsafe {
            let user = required!(RedisModule_CreateModuleUser)(c"redislock-non-admin".as_ptr());

            for rule in [c"allkeys", c"allchannels", c"allcommands", c"-@admin"] {
                required!(RedisModule_SetModuleUserACL)(user, rule.as_ptr());
            }
            NON_ADMIN.store(user, Ordering::Relaxed);
        }
    }

    NON_ADMIN.load(Ordering::Relaxed)
}

/// Whether a command with these arguments is for administrators. For an unknown command this is `false`.
pub(crate) fn is_admin(args: Argv<'_>, first: usize) -> bool {
    let command = args.raw_from(first);
    let Ok(count) = c_int::try_from(command.len()) else { return false };
    let Some(check) = optional!(RedisModule_ACLCheckCommandPermissions) else { return false };

    // SAFETY: a living user, and arguments that the call only reads.
    let refused =
        unsafe { check(non_admin(), command.as_ptr().cast_mut(), count) } != raw::REDISMODULE_OK as c_int;
    refused && io::Error::last_os_error().raw_os_error() == Some(libc::EACCES)
}

/// Runs the command that begins at `first` with the rights of the caller, and passes its reply on.
///
/// # Errors
/// The server gave no reply, and the error is its reason. Or a key is open, whose value the command might free.
pub(crate) fn run_as_caller(ctx: &WriteCtx, args: Argv<'_>, first: usize, mode: Mode) -> io::Result<()> {
    let name = name_at(args, first);
    let format = match mode {
        Mode::Plain => c"E!v0MC",
        Mode::Script => c"E!v0SMC",
        Mode::LateReply => c"E!v0SMCK",
    };

    let was_guarding = IS_GUARDING.swap(true, Ordering::Relaxed);
    // SAFETY: only `v` takes arguments, and they are those of the running command.
    let answer = unsafe { forward(ctx, &name, format, args.raw_from(first + 1)) };
    IS_GUARDING.store(was_guarding, Ordering::Relaxed);

    pass_on(ctx, &name, &answer?);
    Ok(())
}

/// Makes only the server's checks of [`Mode::Script`]. If one fails, this passes its error on and returns `true`. Only for
/// Redis 7.2 and later, and Valkey.
pub(crate) fn reply_if_refused(ctx: &WriteCtx, args: Argv<'_>, first: usize) -> bool {
    let name = name_at(args, first);

    // SAFETY: as in `run_as_caller`.
    let answer = unsafe { forward(ctx, &name, c"EDv0SMC", args.raw_from(first + 1)) };
    let Some(refusal) = answer.ok().filter(CallReply::is_error) else { return false };

    pass_on(ctx, &name, &refusal);
    true
}

fn name_at(args: Argv<'_>, index: usize) -> CString {
    args.get(index).and_then(|name| CString::new(name.as_bytes()).ok()).unwrap_or_default()
}

fn pass_on(ctx: &WriteCtx, name: &CStr, answer: &CallReply) {
    if answer.is_promise() {
        late_reply::wait_for(ctx, answer);
    } else if answer.is_missing() {
        clear_pooled_client(ctx);
        ctx.reply_error(missing_reply(name));
    } else if answer.is_denied() {
        ctx.reply_error(
            "NOPERM this user has no permission for the guarded command, its keys or its channels",
        );
    } else {
        // SAFETY: a living context and reply.
        unsafe { required!(RedisModule_ReplyWithCallReply)(ctx.raw(), answer.raw()) };
    }
}

/// Valkey 8.1 and later hold a reply back while modules hear of its command, and some commands forget to release it. It
/// then stays in the pooled client that has run the call, and the next call gets it as its own reply. That may be the
/// script of another application, so the module makes the next call itself.
fn clear_pooled_client(ctx: &WriteCtx) {
    send(ctx, c"PING", &[]);
}

/// The error for a command whose reply the server has lost. GETDEL and GETSET lose only that for a key of another type.
fn missing_reply(command: &CStr) -> &'static str {
    let is_command = |name: &str| command.to_bytes().eq_ignore_ascii_case(name.as_bytes());

    if is_command("GETDEL") || is_command("GETSET") {
        "WRONGTYPE Operation against a key holding the wrong kind of value"
    } else {
        "ERR the server gave no reply for the guarded command, which may have run"
    }
}

/// The keys of the guarded command that begins at `first`, and what it does to them.
pub(crate) fn guarded_keys(ctx: &Ctx, args: Argv<'_>, first: usize) -> Vec<KeyPosition> {
    let command = args.raw_from(first);

    // Redis 6.2 asks for keys before it checks the number of arguments.
    let Ok(count @ 1..) = c_int::try_from(command.len()) else { return Vec::new() };
    let argv = command.as_ptr().cast_mut();
    let mut found = 0;
    let mut flags = null_mut();

    // SAFETY: a living context, and arguments that the calls only read. The lists have `found` elements, and are freed.
    unsafe {
        let positions =
            match (optional!(RedisModule_GetCommandKeysWithFlags), optional!(RedisModule_GetCommandKeys)) {
                (Some(find), _) => find(ctx.raw(), argv, count, &raw mut found, &raw mut flags),
                (None, Some(find)) => find(ctx.raw(), argv, count, &raw mut found),
                (None, None) => null_mut(),
            };

        let key = |index| KeyPosition {
            index: first + usize::try_from(*positions.add(index)).unwrap_or(0),
            flags: (!flags.is_null()).then(|| *flags.add(index)),
        };

        let keys = (0..usize::try_from(found).unwrap_or(0)).map(key).collect();

        for list in [positions, flags] {
            if !list.is_null() {
                required!(RedisModule_Free)(list.cast());
            }
        }

        keys
    }
}
