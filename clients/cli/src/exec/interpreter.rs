//! Explains "No such file or directory" for a command whose file exists.
//!
//! Linux gives that error, too, if the interpreter in a script's `#!` line is missing. With CRLF line endings it always is,
//! because the carriage return becomes a part of its name.

use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::format::escaped;

/// Linux reads only so many bytes of a `#!` line.
const MAX_SHEBANG_LENGTH: u64 = 256;

pub(crate) const CRLF_ADVICE: &str = "the script has Windows (CRLF) line endings, so its interpreter was not found. Convert it, for example with dos2unix";

/// Why a program could not be started, although its file exists. `None` if there is no such file.
pub(crate) fn why_not_found(program: &OsStr) -> Option<String> {
    let Some(shebang) = read_shebang(&locate(program)?) else {
        return Some("the file exists, but its interpreter or dynamic loader was not found".to_owned());
    };

    let interpreter = shebang.split(|byte| b" \t".contains(byte)).find(|word| !word.is_empty())?;
    if interpreter.ends_with(b"\r") {
        return Some(CRLF_ADVICE.to_owned());
    }

    Some(format!("the interpreter {} in its #! line was not found", escaped(interpreter)))
}

/// Whether the program is a script whose `#!` line ends with CRLF.
pub(crate) fn has_crlf_shebang(program: &OsStr) -> bool {
    let shebang = locate(program).and_then(|file| read_shebang(&file));

    shebang.is_some_and(|shebang| shebang.ends_with(b"\r"))
}

/// Finds the program's file. As in a shell, a name without a slash is looked up in PATH.
fn locate(program: &OsStr) -> Option<PathBuf> {
    if program.as_bytes().contains(&b'/') {
        return Path::new(program).is_file().then(|| program.into());
    }

    let folders = env::var_os("PATH")?;
    env::split_paths(&folders).map(|folder| folder.join(program)).find(|file| file.is_file())
}

/// The rest of the file's first line, if that begins with `#!`.
fn read_shebang(file: &Path) -> Option<Vec<u8>> {
    let mut beginning = Vec::new();
    File::open(file).ok()?.take(MAX_SHEBANG_LENGTH).read_to_end(&mut beginning).ok()?;

    let first_line = beginning.split(|byte| *byte == b'\n').next()?;
    first_line.strip_prefix(b"#!").map(<[u8]>::to_vec)
}
