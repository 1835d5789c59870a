//! A TLS client that also trusts a server with its own certificate in the file of authorities.
//!
//! `openssl req -x509` marks a self-signed certificate as an authority, which the rules of the web refuse for a server. Such
//! a certificate needs no host name, because only the holder of its key can complete the handshake.

use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::pem_files::{TlsError, certificates, connecting, roots, wrong};
use crate::validity::Validity;

/// The settings of a TLS client that trusts the certificates in a file, and those that they have signed. `own` are the files
/// with its certificate and its key.
///
/// # Errors
/// A file cannot be read, or its content is invalid.
pub fn trusting(file: &Path, own: Option<(&Path, &Path)>) -> Result<ClientConfig, TlsError> {
    let pinned = certificates(file)?;
    let roots = roots(&pinned, file)?;
    let mut config = connecting(roots.clone(), own)?;
    let signed =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(config.crypto_provider()));
    let signed = signed.build().map_err(|error| wrong(file, &error))?;
    config.dangerous().set_certificate_verifier(Arc::new(Verifier { pinned, signed }));
    Ok(config)
}

#[derive(Debug)]
struct Verifier {
    pinned: Vec<CertificateDer<'static>>,
    signed: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.pinned.iter().any(|pinned| pinned == own) {
            return self.signed.verify_server_cert(own, issuers, name, ocsp, now);
        }
        let validity = Validity::of_chain(std::slice::from_ref(own)).ok_or(CertificateError::BadEncoding)?;
        match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
            now_s if now_s < validity.from_s => Err(CertificateError::NotValidYet.into()),
            now_s if now_s > validity.until_s => Err(CertificateError::Expired.into()),
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}
