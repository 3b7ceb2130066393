//! Formats keys, owners, hosts and durations for the output.

use std::time::Duration;

use redislock_client::Owner;

pub(crate) use crate::escapes::{escaped, label};

/// An escaped owner. For another library's lock, the module reports an empty one.
pub(crate) fn owner(owner: &[u8]) -> String {
    if owner.is_empty() { "somebody unknown".to_owned() } else { escaped(owner) }
}

/// A generated owner without the label at its end. Any other owner stays whole.
pub(crate) fn without_label(owner: &[u8]) -> &[u8] {
    match Owner::new(owner).map_or(0, |owner| owner.label().len()) {
        0 => owner,
        label_length => &owner[..owner.len() - label_length - " ".len()],
    }
}

/// An owner and its label, for two columns of a table.
pub(crate) fn owner_and_label(full_owner: &[u8]) -> [String; 2] {
    let shown_label = Owner::new(full_owner).map(|owner| label(owner.label())).unwrap_or_default();

    [owner(without_label(full_owner)), shown_label]
}

/// Puts an IPv6 address in brackets, so that a port can follow.
pub(crate) fn url_host(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

/// An exact duration, such as `3m 20s 15ms`.
pub(crate) fn duration(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}

/// A duration that is rounded up to seconds, such as `3m 21s`.
pub(crate) fn whole_seconds(time: Duration) -> String {
    duration(Duration::from_secs(millis(time).div_ceil(1000)))
}

/// A duration in at most six characters: `42ms`, `3.1s`, `12s`, `3m20s`, `5h07m`, `12d3h`.
pub(crate) fn short_duration(duration: Duration) -> String {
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
            assert_eq!(short_duration(Duration::from_millis(millis)), expected);
        }
    }
}
