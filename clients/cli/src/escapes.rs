//! Writes keys and owners as text, and reads them back.
//!
//! Scripts pass a name that one subcommand has printed on to another. So printable text is never escaped: otherwise
//! `exec` would take another lock than the one that `list` has shown. Other names get escapes, so that they can't send
//! commands to a terminal, or split a line.

use unicode_width::UnicodeWidthChar;

/// In JSON, this begins a name that has escapes. Without it, a line break could not be told from a backslash and an `n`.
const MARK: char = char::REPLACEMENT_CHARACTER;

/// A name for people. Invisible characters get escapes, too.
pub(crate) fn escaped(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if label(text) == text => text.to_owned(),
        _ => escape(bytes),
    }
}

/// A name for JSON. No two names have the same text.
pub(crate) fn json_name(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(char::is_control) && from_json_name(text).is_none() => text.to_owned(),
        _ => format!("{MARK}{}", escape(bytes)),
    }
}

/// The reverse of [`json_name`]. `None` if the text is the name itself.
pub(crate) fn from_json_name(text: &str) -> Option<Vec<u8>> {
    text.strip_prefix(MARK).filter(|rest| rest.contains('\\')).and_then(unescape)
}

/// The bytes of a name that may have come from [`json_name`].
pub(crate) fn exact_name(text: &str) -> Vec<u8> {
    from_json_name(text).unwrap_or_else(|| text.into())
}

/// A text that nobody passes back, such as a label. Only invisible characters get escapes.
pub(crate) fn label(text: &str) -> String {
    let mut shown = String::new();

    for (position, character) in text.char_indices() {
        if matches!(character, '\\' | '\'' | '"') || (position > 0 && is_combining(character)) {
            shown.push(character);
        } else {
            shown.extend(character.escape_debug());
        }
    }

    shown
}

/// Whether this is drawn onto the character before it, like an accent or a Thai vowel. `escape_debug` escapes those, too.
fn is_combining(character: char) -> bool {
    let is_invisible = matches!(
        character,
        '\u{ad}'
            | '\u{34f}'
            | '\u{61c}'
            | '\u{180b}'..='\u{180f}'
            | '\u{200b}'..='\u{206f}'
            | '\u{3164}'
            | '\u{feff}'..='\u{fffb}'
            | '\u{1bca0}'..='\u{1bca3}'
            | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0000}'..
    );

    character.width() == Some(0) && !character.is_control() && !is_invisible
}

fn escape(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => text.escape_debug().to_string(),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// Interprets the escapes in a text. `None` if a backslash begins no escape.
pub(crate) fn unescape(mut text: &str) -> Option<Vec<u8>> {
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

    #[test]
    fn what_is_escaped_is_read_back() {
        for bytes in (0..=u16::MAX).map(u16::to_be_bytes) {
            assert_eq!(unescape(&escape(&bytes)).unwrap(), bytes);
        }

        for plain in [r"App\Jobs", r"a\", r"\x4", r"\xä", r"\ä", r"\u{d800}", r"\u{41"] {
            assert_eq!(unescape(plain), None, "{plain}");
        }
    }

    #[test]
    fn printable_text_is_never_escaped() {
        for name in [
            r"App\Jobs\Import",
            r"jobs\nightly",
            "O'Brien",
            "\"a b\"",
            "订单",
            "งานที่",
            "हिंदी",
            "e\u{301}",
            "❤\u{fe0f}",
            "\u{fffd}a",
        ] {
            assert_eq!([escaped(name.as_bytes()), json_name(name.as_bytes())], [name, name]);
        }
    }

    #[test]
    fn invisible_characters_are_escaped_only_for_people() {
        let name = "a\u{202e}\u{200d}";

        assert_eq!(escaped(name.as_bytes()), r"a\u{202e}\u{200d}");
        assert_eq!(json_name(name.as_bytes()), name);
    }

    #[test]
    fn a_name_in_json_is_read_back_even_if_it_looks_like_another_one() {
        let pairs = (0..=u16::MAX).map(|pair| pair.to_be_bytes().to_vec());
        let lookalikes = [&b"a\n"[..], b"\xff"].map(|name| json_name(name).into_bytes());

        for name in pairs.chain(lookalikes) {
            let text = json_name(&name);

            assert!(!text.contains(char::is_control));
            assert_eq!(exact_name(&text), name);
        }
    }
}
