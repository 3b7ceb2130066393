//! Makes the error of a failed connection fit to be shown: it names the likely cause, and has no password.

use std::io;

use redis::{RedisConnectionInfo, RedisError, make_extension_error};

/// After these words, a server quotes the arguments of a command that it does not know. Those of a login have the password.
const QUOTED_ARGUMENTS: &str = ", with args beginning with";

/// What rustls calls the certificates from a plain `openssl req -x509`, and from a plain `openssl x509 -req`.
const CERTIFICATE_ERRORS: [&str; 2] = ["CaUsedAsEndEntity", "UnsupportedCertVersion"];

const CERTIFICATE_ADVICE: &str = "The certificates of the server and of the client both need the extension \
    basicConstraints=CA:FALSE, even if they are self-signed. Add it with -addext in `openssl req`, or with -extfile \
    in `openssl x509`";

const PASSWORD_ADVICE: &str =
    "The password is used exactly as it is given, so check it for quotes and stray spaces";

/// Returns the error to show for a connection with this login. Most errors stay as they are.
pub fn explain_connection_error(error: RedisError, login: &RedisConnectionInfo) -> RedisError {
    if let (Some(code), Some(detail)) = (error.code(), error.detail()) {
        if let Some((without_arguments, _)) = detail.split_once(QUOTED_ARGUMENTS) {
            return make_extension_error(code.to_owned(), Some(without_arguments.to_owned()));
        }

        if code == "WRONGPASS" && login.password().is_some_and(has_stray_characters) {
            let detail = format!("{}. {PASSWORD_ADVICE}", detail.trim_end_matches('.'));
            return make_extension_error(code.to_owned(), Some(detail));
        }
    }

    let message = error.to_string();
    if CERTIFICATE_ERRORS.iter().any(|name| message.contains(name)) {
        return io::Error::other(format!("{message}. {CERTIFICATE_ADVICE}")).into();
    }

    error
}

/// Such characters may belong to the password, so they are never removed.
fn has_stray_characters(password: &str) -> bool {
    let is_stray = |character: char| character.is_whitespace() || "\"'“”‘’".contains(character);

    password.starts_with(is_stray) || password.ends_with(is_stray)
}
