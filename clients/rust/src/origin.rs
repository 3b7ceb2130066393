//! Who asks for locks, in words by which people find it again: host, process and program.

use std::ffi::OsStr;
use std::path::Path;
use std::sync::LazyLock;

use rand::TryRng;
use rand::rngs::SysRng;

/// The longest host or program, in characters. With the random part of an owner all of it is far below 512 bytes.
const LONGEST: usize = 64;

static HOST: LazyLock<String> = LazyLock::new(|| readable(gethostname::gethostname()));

/// The name under which this process was started, without its folder.
static PROGRAM: LazyLock<String> = LazyLock::new(|| {
    let started_as = std::env::args_os().next().unwrap_or_default();
    readable(Path::new(&started_as).file_name().unwrap_or_default())
});

/// `web-7/4121/backup`. The process is asked for its number each time, since it may have been forked.
pub(crate) fn origin(program: Option<&str>) -> String {
    format!("{}/{}/{}", *HOST, std::process::id(), program.unwrap_or(&PROGRAM))
}

/// Bytes from the system. The generator of a thread would give all forked children the same ones.
pub(crate) fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    if SysRng.try_fill_bytes(&mut bytes).is_err() {
        rand::fill(&mut bytes);
    }
    bytes
}

/// A part of an origin, which people can read, type, and give to a shell without quotes.
pub(crate) fn readable(name: impl AsRef<OsStr>) -> String {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || "._-".contains(*c);
    let name = name.as_ref().to_string_lossy();
    let plain: String = name.chars().take(LONGEST).map(|c| if is_plain(&c) { c } else { '_' }).collect();
    if plain.is_empty() { "unknown".to_owned() } else { plain }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_readable_in_a_terminal() {
        for (name, shown) in [
            ("web-7.example.com", "web-7.example.com"),
            ("my backup", "my_backup"),
            ("a/b\n\u{1b}[31m$(x)", "a_b___31m__x_"),
            ("größe", "gr__e"),
            ("", "unknown"),
        ] {
            assert_eq!(readable(name), shown);
        }
        assert_eq!(readable("x".repeat(1000)), "x".repeat(LONGEST));
    }

    #[test]
    fn an_origin_names_host_process_and_program() {
        let origin = origin(Some("backup"));
        let parts: Vec<_> = origin.split('/').collect();
        assert_eq!(parts[1..], [std::process::id().to_string().as_str(), "backup"]);
        assert!(!parts[0].is_empty());
    }
}
