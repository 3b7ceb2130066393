//! A key or an owner on the command line: its own bytes, or the text that this program shows for it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use crate::escapes::{from_json_name, unescape};

#[derive(Clone, Debug)]
pub(crate) struct Name {
    typed: Vec<u8>,
    /// The name with its escapes interpreted, if it may have some.
    unescaped: Option<Vec<u8>>,
}

impl Name {
    pub(crate) fn new(typed: OsString) -> Result<Self, &'static str> {
        if typed.is_empty() {
            return Err("the name is empty");
        }

        let text = typed.to_str().unwrap_or_default();
        if let Some(exact) = from_json_name(text) {
            return Ok(Self { typed: exact, unescaped: None });
        }

        let unescaped = unescape(text).filter(|_| text.contains('\\'));
        Ok(Self { typed: typed.into_vec(), unescaped })
    }

    /// The name as it was typed. The form that JSON has for a name that is not plain text counts as that name.
    pub(crate) fn typed(&self) -> &[u8] {
        &self.typed
    }

    /// What the user may mean, the more likely first: the name as it was typed, and with its escapes interpreted.
    /// A backslash may belong to the name, as in `jobs\nightly`.
    pub(crate) fn spellings(&self) -> impl Iterator<Item = Vec<u8>> {
        [self.typed.clone()].into_iter().chain(self.unescaped.clone())
    }
}
