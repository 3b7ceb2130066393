//! A key or an owner on the command line: its own bytes, or the text that this program shows for it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

#[derive(Clone, Debug)]
pub(crate) struct Name {
    typed: Vec<u8>,
}

impl Name {
    pub(crate) fn new(typed: OsString) -> Result<Self, &'static str> {
        if typed.is_empty() { Err("the name is empty") } else { Ok(Self { typed: typed.into_vec() }) }
    }

    /// The name as it was typed.
    pub(crate) fn typed(&self) -> &[u8] {
        &self.typed
    }

    /// What the user may mean, the more likely first: the name as it was typed, and with its escapes interpreted.
    pub(crate) fn spellings(&self) -> impl Iterator<Item = Vec<u8>> {
        [self.typed.clone()].into_iter().chain(self.unescaped())
    }

    /// The bytes that the user means. A backslash may belong to the name, as in `jobs\nightly`. So escapes count only
    /// if the servers don't know the name as it was typed.
    ///
    /// # Errors
    /// That of `is_known`, which is called only if the name has escapes.
    pub(crate) async fn resolve<E>(
        &self,
        is_known: impl AsyncFnOnce(&[u8]) -> Result<bool, E>,
    ) -> Result<Vec<u8>, E> {
        match self.unescaped() {
            Some(bytes) if !is_known(&self.typed).await? => Ok(bytes),
            _ => Ok(self.typed.clone()),
        }
    }

    /// `None` if the name has no escapes.
    pub(crate) fn unescaped(&self) -> Option<Vec<u8>> {
        str::from_utf8(&self.typed).ok().and_then(unescape).filter(|bytes| *bytes != self.typed)
    }
}

/// The reverse of [`crate::format::escaped`]. `None` if a backslash begins no escape.
fn unescape(mut text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();

    while let Some((plain, escape)) = text.split_once('\\') {
        bytes.extend(plain.bytes());
        text = decode_escape(escape, &mut bytes)?;
    }

    bytes.extend(text.bytes());
    Some(bytes)
}

/// Decodes the escape whose backslash precedes `text`, and appends it to `bytes`. Returns the text after the escape.
fn decode_escape<'a>(text: &'a str, bytes: &mut Vec<u8>) -> Option<&'a str> {
    let (kind, mut rest) = text.split_at_checked(1)?;

    match kind {
        "0" => bytes.push(0),
        "t" => bytes.push(b'\t'),
        "n" => bytes.push(b'\n'),
        "r" => bytes.push(b'\r'),
        "\\" | "'" | "\"" => bytes.extend(kind.bytes()),
        // A byte, such as `\xff`.
        "x" => {
            let (digits, after) = rest.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            rest = after;
        }
        // A character, such as `\u{202e}`.
        "u" => {
            let (digits, after) = rest.strip_prefix('{')?.split_once('}')?;
            let character = char::from_u32(u32::from_str_radix(digits, 16).ok()?)?;
            bytes.extend(character.to_string().bytes());
            rest = after;
        }
        _ => return None,
    }

    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::escaped;

    #[test]
    fn what_is_shown_is_read_back() {
        for bytes in (0..=u16::MAX).map(u16::to_be_bytes) {
            assert_eq!(unescape(&escaped(&bytes)).unwrap(), bytes);
        }

        for plain in [r"App\Jobs", r"a\", r"\x4", r"\xä", r"\ä", r"\u{d800}", r"\u{41"] {
            assert_eq!(unescape(plain), None, "{plain}");
        }
    }
}
