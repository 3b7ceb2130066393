//! Checks certificates and keys before the redis crate reads them.
//!
//! That crate takes any text for a list without certificates, so the handshake would fail much later, like an outage.
//! Its errors also quote the text, which may be a private key. The messages here quote nothing.

use redis::{ClientTlsConfig, TlsCertificates};
use redislock_engine::Error;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

const USUAL_CAUSES: &str = "Usually the files are swapped, or this one is empty, incomplete, indented or encrypted, has \
    lost its line breaks, or is in a binary format such as DER or PKCS#12";

const KEY_MISMATCH: &str = "the client's key does not belong to the client certificate. If that file has a chain, the \
    client's own certificate must come first";

/// Returns the certificates and the key in a form that the redis crate can read.
pub(super) fn checked(certificates: &TlsCertificates) -> Result<TlsCertificates, Error> {
    let root_cert = certificates.root_cert.as_deref().map(decode);
    if let Some(authority) = &root_cert {
        read_certificates(authority, "the certificate authority")?;
    }

    let client_tls = certificates.client_tls.as_ref().map(checked_client).transpose()?;

    Ok(TlsCertificates { client_tls, root_cert })
}

fn checked_client(client: &ClientTlsConfig) -> Result<ClientTlsConfig, Error> {
    let client_cert = decode(&client.client_cert);
    let client_key = decode(&client.client_key);

    let chain = read_certificates(&client_cert, "the client certificate")?;
    let key = PrivateKeyDer::from_pem_slice(&client_key)
        .map_err(|_| unreadable("the client's key", "a private key"))?;

    #[allow(deprecated, reason = "rustls only warns that ring has no post-quantum algorithms")]
    let provider = rustls::crypto::ring::default_provider();

    // Other errors are left to the connection, since the program may have chosen a provider that knows more algorithms.
    if let Err(rustls::Error::InconsistentKeys(_)) = CertifiedKey::from_der(chain, key, &provider) {
        return Err(super::wrong(KEY_MISMATCH));
    }

    Ok(ClientTlsConfig { client_cert, client_key })
}

/// `name` is what an error calls the file.
fn read_certificates(file: &[u8], name: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(file).collect();

    certificates.ok().filter(|all| !all.is_empty()).ok_or_else(|| unreadable(name, "a certificate"))
}

fn unreadable(name: &str, expected: &str) -> Error {
    super::wrong(format!("{name} is not {expected} in PEM format. {USUAL_CAUSES}"))
}

/// Returns the file as UTF-8. If files with byte order marks are concatenated, later lines have marks, too.
fn decode(file: &[u8]) -> Vec<u8> {
    let (text, _, _) = encoding_rs::UTF_8.decode(file);

    text.replace('\u{feff}', "").into_bytes()
}
