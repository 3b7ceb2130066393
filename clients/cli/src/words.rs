//! Keys, owners and times as text and as numbers of JSON.

use std::time::Duration;

use redislock_client::Owner;

/// Any bytes, so that they can be read and cannot change the terminal.
pub(crate) fn text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.escape_debug().to_string(),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// An owner; the module does not know that of a lock of other clients.
pub(crate) fn name(owner: &[u8]) -> String {
    if owner.is_empty() { "somebody unknown".to_owned() } else { text(owner) }
}

/// A label as its author wrote it. Only what could change the terminal, or is invisible, becomes an escape.
pub(crate) fn label(label: &str) -> String {
    const PLAIN: [char; 3] = ['\\', '\'', '"'];
    let mut shown = String::new();

    for part in label.split_inclusive(PLAIN) {
        let text = part.trim_end_matches(PLAIN);
        shown.extend(text.escape_debug());
        shown.push_str(&part[text.len()..]);
    }

    shown
}

/// A generated owner without the label at its end. Any other owner stays whole.
pub(crate) fn without_label(owner: &[u8]) -> &[u8] {
    match Owner::new(owner).map_or(0, |owner| owner.label().len()) {
        0 => owner,
        label_length => &owner[..owner.len() - label_length - " ".len()],
    }
}

/// An owner and its label, for two columns of a table.
pub(crate) fn name_and_label(owner: &[u8]) -> [String; 2] {
    let shown_label = Owner::new(owner).map(|owner| label(owner.label())).unwrap_or_default();

    [name(without_label(owner)), shown_label]
}

pub(crate) fn time(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}

/// A time in at most six characters: `42ms`, `3.1s`, `12s`, `3m20s`, `5h07m`, `12d3h`.
pub(crate) fn short_time(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => format!("{}ms", duration.subsec_millis()),
        1..10 => format!("{seconds}.{}s", duration.subsec_millis() / 100),
        10..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
        _ => format!("{}d{}h", seconds / 86_400, seconds / 3600 % 24),
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_shown_as_written_but_for_control_characters() {
        let plain = r#"Zoë's "夜间" run in C:\new"#;
        assert_eq!(label(plain), plain);

        assert_eq!(label("a\x1b[2J\r\n'\u{9b}\u{202e}"), r"a\u{1b}[2J\r\n'\u{9b}\u{202e}");
    }

    #[test]
    fn short_times_are_short() {
        let cases = [
            (0, "0ms"),
            (999, "999ms"),
            (1_000, "1.0s"),
            (9_999, "9.9s"),
            (59_999, "59s"),
            (200_000, "3m20s"),
            (3_599_999, "59m59s"),
            (18_420_000, "5h07m"),
            (1_047_600_000, "12d3h"),
        ];
        for (millis, expected) in cases {
            assert_eq!(short_time(Duration::from_millis(millis)), expected);
        }
    }
}
