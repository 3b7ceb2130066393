//! Checks certificates and keys before the redis crate reads them.
//!
//! That crate takes any text for a list without certificates, so the handshake would fail much later, like an outage.
//! Its errors also quote the text, which may be a private key. The messages here only name the cause.

use redis::TlsCertificates;
use redislock_engine::Error;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
const UTF_16_MARKS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

const BEGIN: &str = "-----BEGIN";
const END: &str = "-----END";

/// What a file must contain.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Certificates,
    PrivateKey,
}

/// Returns the certificates and the key in a form that the redis crate can read.
pub(super) fn checked(certificates: &TlsCertificates) -> Result<TlsCertificates, Error> {
    let mut checked = certificates.clone();

    if let Some(authority) = &mut checked.root_cert {
        *authority = Content::Certificates.check(authority, "the certificate authority")?;
    }

    if let Some(client) = &mut checked.client_tls {
        client.client_cert = Content::Certificates.check(&client.client_cert, "the client certificate")?;
        client.client_key = Content::PrivateKey.check(&client.client_key, "the client's key")?;
    }

    Ok(checked)
}

impl Content {
    /// Returns the file without byte order marks. `name` is what an error calls it.
    fn check(self, file: &[u8], name: &str) -> Result<Vec<u8>, Error> {
        let file = without_byte_order_marks(file);
        if self.is_in(&file) {
            return Ok(file);
        }

        let expected = match self {
            Self::Certificates => "a certificate",
            Self::PrivateKey => "a private key",
        };
        Err(super::wrong(format!("{name} is not {expected} in PEM format: {}", self.why_unreadable(&file))))
    }

    /// It reads as much of the file as the redis crate does: all certificates, but only the first key.
    fn is_in(self, file: &[u8]) -> bool {
        match self {
            Self::Certificates => {
                let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(file).collect();
                certificates.is_ok_and(|certificates| !certificates.is_empty())
            }
            Self::PrivateKey => PrivateKeyDer::from_pem_slice(file).is_ok(),
        }
    }

    fn why_unreadable(self, file: &[u8]) -> &'static str {
        let text = String::from_utf8_lossy(file);
        let any_line = |is_wrong: fn(&str) -> bool| text.split(['\n', '\r']).any(is_wrong);
        let end_of_label = match self {
            Self::Certificates => "BEGIN CERTIFICATE-----",
            Self::PrivateKey => "PRIVATE KEY-----",
        };

        if text.trim().is_empty() {
            "it is empty"
        } else if UTF_16_MARKS.iter().any(|mark| file.starts_with(mark)) {
            "it is saved as UTF-16. Save it as UTF-8"
        } else if !text.contains(BEGIN) {
            "it has no BEGIN line. It may be another file, or in a binary format such as DER or PKCS#12"
        } else if !text.contains(end_of_label) {
            "it contains something else. Check that the files are not swapped"
        } else if any_line(|line| line.contains(BEGIN) && line.contains(END)) {
            "it has lost its line breaks, as after `echo $VARIABLE` without quotes"
        } else if any_line(|line| line.starts_with([' ', '\t']) && line.trim_start().starts_with("-----")) {
            "its lines are indented, as in a YAML file. Remove the indentation"
        } else if self == Self::PrivateKey && text.contains("ENCRYPTED") {
            "it is encrypted. Remove its passphrase with `openssl pkey`"
        } else {
            "it is damaged or incomplete"
        }
    }
}

/// Some editors begin a file with this mark. If such files are concatenated, a later line has it, too.
fn without_byte_order_marks(file: &[u8]) -> Vec<u8> {
    let lines = file.split_inclusive(|byte| *byte == b'\n');

    lines.flat_map(|line| line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line)).copied().collect()
}
