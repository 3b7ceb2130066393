//! Makes the error of a failed connection fit to be shown: it names the likely cause, and has no password.

use redis::{ErrorKind, RedisConnectionInfo, RedisError, make_extension_error};

/// After these words, a server quotes the arguments of a command that it does not know. Those of a login have the password.
const QUOTED_ARGUMENTS: &str = ", with args beginning with";

/// What rustls calls the certificates from a plain `openssl req -x509`, and from a plain `openssl x509 -req`.
const CERTIFICATE_ERRORS: [&str; 2] = ["CaUsedAsEndEntity", "UnsupportedCertVersion"];

const CERTIFICATE_ADVICE: &str = "The certificates of the server and of the client both need the extension \
    basicConstraints=CA:FALSE, even if they are self-signed. Add it with -addext in `openssl req`, or with -extfile \
    in `openssl x509`";

pub(super) const REFUSED_CERTIFICATE: &str = "a certificate is missing or refused";

const PASSWORD_ADVICE: &str = "That is the likely cause, since a password is used exactly as it is given";

/// Returns the error to show for a connection with this login. Most errors stay as they are. A refused
/// certificate gets the kind [`ErrorKind::InvalidClientConfig`].
pub fn explain_connection_error(error: RedisError, login: &RedisConnectionInfo) -> RedisError {
    if let (Some(code), Some(detail)) = (error.code(), error.detail()) {
        if let Some((without_arguments, _)) = detail.split_once(QUOTED_ARGUMENTS) {
            return make_extension_error(code.to_owned(), Some(without_arguments.to_owned()));
        }

        if code == "WRONGPASS"
            && let Some(stray) = login.password().and_then(describe_stray_character)
        {
            let detail = format!("{}. The password {stray}. {PASSWORD_ADVICE}", detail.trim_end_matches('.'));
            return make_extension_error(code.to_owned(), Some(detail));
        }
    }

    let message = error.to_string();
    if CERTIFICATE_ERRORS.iter().any(|name| message.contains(name)) {
        return refused_certificate(format!("{message}. {CERTIFICATE_ADVICE}"));
    }

    #[cfg(feature = "tls")]
    if tls_error(&error).is_some_and(is_about_certificates) {
        return refused_certificate(message);
    }

    error
}

fn refused_certificate(why: String) -> RedisError {
    (ErrorKind::InvalidClientConfig, REFUSED_CERTIFICATE, why).into()
}

/// The redis crate keeps the error of rustls inside an I/O error, and that inside an `Arc`.
#[cfg(feature = "tls")]
fn tls_error(error: &RedisError) -> Option<&rustls::Error> {
    use std::error::Error;
    use std::io;
    use std::sync::Arc;

    let source = error.source()?.downcast_ref::<Arc<dyn Error + Send + Sync>>()?;

    source.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()
}

/// Other errors of TLS can come from a server that is overloaded or stopping.
#[cfg(feature = "tls")]
fn is_about_certificates(error: &rustls::Error) -> bool {
    use rustls::AlertDescription as Alert;

    matches!(
        error,
        rustls::Error::InvalidCertificate(_)
            | rustls::Error::AlertReceived(
                Alert::BadCertificate
                    | Alert::CertificateExpired
                    | Alert::CertificateRequired
                    | Alert::CertificateRevoked
                    | Alert::CertificateUnknown
                    | Alert::UnknownCA
                    | Alert::UnsupportedCertificate
                    // OpenSSL sends this for a signature that does not fit its authority.
                    | Alert::DecryptError
                    // TLS 1.2 has no alert of its own for a missing certificate.
                    | Alert::HandshakeFailure
            )
    )
}

/// Such characters may belong to the password, so they are never removed.
fn describe_stray_character(password: &str) -> Option<&'static str> {
    let is_quote = |character: char| "\"'“”‘’".contains(character);

    if password.ends_with(['\r', '\n']) {
        Some("ends with a line break")
    } else if password.ends_with(char::is_whitespace) {
        Some("ends with a space or a tab")
    } else if password.starts_with(char::is_whitespace) {
        Some("begins with a space or a tab")
    } else if password.starts_with(is_quote) || password.ends_with(is_quote) {
        Some("begins or ends with a quote")
    } else {
        None
    }
}
