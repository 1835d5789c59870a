//! Certificates and private keys in files: PEM, or one of them in DER.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

use crate::small_file::read_small;
use crate::validity::is_version_1;

/// The largest file. The authorities that a system trusts take a tenth of it.
const BYTES_MAX: usize = 4 << 20;
/// The first byte of DER.
const SEQUENCE: u8 = 0x30;
/// The files in which systems keep the authorities that they trust.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// A problem with the files.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {problem}", place = place.display())]
pub struct TlsError {
    place: PathBuf,
    problem: String,
}

/// The certificates of authorities in a file.
///
/// # Errors
/// The file cannot be read, or has no valid certificate.
pub fn authorities(path: &Path) -> Result<RootCertStore, TlsError> {
    roots(&certificates(path)?, path)
}

pub(crate) fn roots(certificates: &[CertificateDer<'_>], path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate.clone()).map_err(|error| wrong(path, &error))?;
    }
    Ok(roots)
}

/// The file with the authorities that the system trusts, unless the variable `SSL_CERT_FILE` names another one.
#[must_use]
pub fn system_authorities() -> PathBuf {
    let [usual, ..] = SYSTEM_AUTHORITIES;
    let found = || SYSTEM_AUTHORITIES.into_iter().find(|path| Path::new(path).exists()).unwrap_or(usual);
    std::env::var_os("SSL_CERT_FILE").map_or_else(|| found().into(), PathBuf::from)
}

/// The settings of a TLS client that trusts `roots`. `own` are the files with its certificate and its key.
///
/// # Errors
/// A file cannot be read, or its content is invalid.
pub fn connecting(roots: RootCertStore, own: Option<(&Path, &Path)>) -> Result<ClientConfig, TlsError> {
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config =
        config.with_safe_default_protocol_versions().map_err(|error| wrong(Path::new("TLS"), &error))?;
    let config = config.with_root_certificates(roots);
    let Some((certificate, key)) = own else { return Ok(config.with_no_client_auth()) };
    Ok(config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key(certificate, key)?))))
}

pub(crate) fn certified_key(certificate: &Path, key: &Path) -> Result<CertifiedKey, TlsError> {
    let chain = certificates(certificate)?;
    match chain.first().and_then(|own| is_version_1(own)) {
        Some(false) => {}
        Some(true) => {
            let problem = "the certificate has version 1, which cannot name hosts; create it again with an extension, such as \
                           subjectAltName=DNS:HOST";
            return Err(wrong(certificate, &problem));
        }
        None => return Err(wrong(certificate, &"a certificate in the file is malformed")),
    }
    let unusable = |error: &dyn Display| {
        let certificate = certificate.display();
        wrong(key, &format!("{error}; name the file with the private key of {certificate} (PEM)"))
    };
    let bytes = read(key).map_err(|error| unusable(&error))?;
    let secret = if is_der(&bytes) {
        PrivateKeyDer::try_from(bytes)
            .map_err(|_| unusable(&"the file has no private key, or one with a passphrase"))?
    } else {
        let text = pem(&bytes);
        PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| match text.contains("ENCRYPTED") {
            true => {
                wrong(key, &"the key has a passphrase; remove it with `openssl pkey -in FILE -out NEW_FILE`")
            }
            false => unusable(&"the file has no private key"),
        })?
    };
    CertifiedKey::from_der(chain, secret, &aws_lc_rs::default_provider()).map_err(|error| unusable(&error))
}

pub(crate) fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    read_small(path, BYTES_MAX)
}

pub(crate) fn wrong(place: &Path, problem: &dyn Display) -> TlsError {
    TlsError { place: place.to_owned(), problem: problem.to_string() }
}

pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bytes = read(path).map_err(|error| wrong(path, &error))?;
    if is_der(&bytes) {
        let problem = "the file has no certificate; if it is PKCS #12, convert it with `openssl pkcs12 -in FILE -noenc`";
        let certificate = CertificateDer::from(bytes);
        return is_version_1(&certificate).map(|_| vec![certificate]).ok_or_else(|| wrong(path, &problem));
    }
    match CertificateDer::pem_slice_iter(pem(&bytes).as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(chain) if chain.is_empty() => Err(wrong(path, &"the file has no certificate")),
        read => read.map_err(|error| wrong(path, &error)),
    }
}

fn is_der(bytes: &[u8]) -> bool {
    // A key for Ed25519 is so short that its length has one byte. Its version follows.
    matches!(bytes, [SEQUENCE, 0x81..=0x84, ..] | [SEQUENCE, _, 0x02, 0x01, ..])
}

/// The text of a PEM file, without indentation. Comments between its blocks may have any encoding.
fn pem(bytes: &[u8]) -> String {
    let text =
        slipring_input::text::read(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
    // Files that were joined have a byte order mark in the middle.
    text.lines().flat_map(|line| [line.trim().trim_start_matches('\u{feff}'), "\n"]).collect()
}
