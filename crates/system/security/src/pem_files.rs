//! Certificates and private keys in files: PEM, or one of them in DER.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use slipring_input::text;

use crate::small_file::read_small;
use crate::validity::is_version_1;

/// The largest file. The authorities that a system trusts take a tenth of it.
const BYTES_MAX: usize = 4 << 20;
/// The first byte of DER.
const SEQUENCE: u8 = 0x30;

/// A problem with the files.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {problem}", place = place.display())]
pub struct TlsError {
    place: PathBuf,
    problem: String,
}

/// The certificates of authorities in a file.
pub(crate) fn authorities(path: &Path) -> Result<RootCertStore, TlsError> {
    roots(&certificates(path)?, path)
}

pub(crate) fn roots(certificates: &[CertificateDer<'_>], path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate.clone()).map_err(|error| wrong(path, &error))?;
    }
    Ok(roots)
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
        let text = pem(&bytes, key)?;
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
    match CertificateDer::pem_slice_iter(pem(&bytes, path)?.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(chain) if chain.is_empty() => Err(wrong(path, &"the file has no certificate")),
        read => read.map_err(|error| wrong(path, &error)),
    }
}

fn is_der(bytes: &[u8]) -> bool {
    // A key for Ed25519 is so short that its length has one byte. Its version follows.
    matches!(bytes, [SEQUENCE, 0x81..=0x84, ..] | [SEQUENCE, _, 0x02, 0x01, ..])
}

/// The text of a PEM file, without indentation. Comments between its blocks may have any encoding.
fn pem(bytes: &[u8], path: &Path) -> Result<String, TlsError> {
    let mut pem = String::new();
    for line in text::lines(bytes).map_err(|error| wrong(path, &error))? {
        let line = line.map_err(|error| wrong(path, &error))?;
        pem.extend([String::from_utf8_lossy(&line).trim(), "\n"]);
    }
    Ok(pem)
}
