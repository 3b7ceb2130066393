//! The server's ACL user `default`.

use super::api::{is_ok, optional, required};
use super::main_thread::assert_server_lock;
use super::string::{OwnedStr, Str};
use redis_module::raw;
use std::ffi::{CString, c_int};
use std::ptr::{NonNull, null_mut};

/// A handle of the user, which the server never deletes.
pub(crate) struct DefaultUser {
    raw: NonNull<raw::RedisModuleUser>,
}

/// Parts of a user's line in ACL LIST.
pub(crate) struct Rules {
    pub(crate) is_on: bool,
    /// Each with its parentheses, oldest first.
    pub(crate) selectors: Vec<Vec<u8>>,
}

impl DefaultUser {
    /// `None` before Redis 7.0.
    pub(crate) fn get() -> Option<Self> {
        assert_server_lock();

        let find = optional!(RedisModule_GetModuleUserFromUserName)?;
        let name = OwnedStr::new(b"default");

        // SAFETY: a living string, which the server only reads.
        NonNull::new(unsafe { find(name.as_str().raw()) }).map(|raw| Self { raw })
    }

    /// Whether its rules allow this command. Whether it is on does not count.
    pub(crate) fn may_run(&self, command: &[&str]) -> bool {
        let words: Vec<_> = command.iter().map(|word| OwnedStr::new(word.as_bytes())).collect();
        let mut argv: Vec<_> = words.iter().map(|word| word.as_str().raw()).collect();
        let count = c_int::try_from(argv.len()).unwrap_or(0);

        // SAFETY: a living user, and living strings that the call only reads.
        optional!(RedisModule_ACLCheckCommandPermissions)
            .is_some_and(|check| is_ok(unsafe { check(self.raw.as_ptr(), argv.as_mut_ptr(), count) }))
    }

    /// `None` before Redis 7.0.6.
    pub(crate) fn rules(&self) -> Option<Rules> {
        let describe = optional!(RedisModule_GetModuleUserACLString)?;

        // SAFETY: a living user. The server gives a reference to the text, which is given back once.
        unsafe {
            let line = NonNull::new(describe(self.raw.as_ptr()))?;
            let rules = Rules::parse(Str::from_raw(line.as_ptr()).as_bytes());
            required!(RedisModule_FreeString)(null_mut(), line.as_ptr());
            Some(rules)
        }
    }

    /// Applies one rule of ACL SETUSER. Returns whether the server accepted it.
    pub(crate) fn apply(&self, rule: &[u8]) -> bool {
        CString::new(rule).is_ok_and(|rule| {
            // SAFETY: a living user; the server only reads the text.
            is_ok(unsafe { required!(RedisModule_SetModuleUserACL)(self.raw.as_ptr(), rule.as_ptr()) })
        })
    }
}

impl Drop for DefaultUser {
    fn drop(&mut self) {
        // SAFETY: freed once. This frees the handle, and not a user that the module has only looked up.
        unsafe { required!(RedisModule_FreeModuleUser)(self.raw.as_ptr()) };
    }
}

impl Rules {
    /// Patterns may contain parentheses, but have no spaces and begin with another character.
    fn parse(line: &[u8]) -> Self {
        let mut rules = Self { is_on: false, selectors: Vec::new() };

        for word in line.split(|byte| *byte == b' ') {
            if word.starts_with(b"(") {
                rules.selectors.push(word.to_vec());
            } else if let Some(selector) = rules.selectors.last_mut() {
                selector.push(b' ');
                selector.extend_from_slice(word);
            } else {
                rules.is_on |= word == b"on";
            }
        }

        rules
    }
}
