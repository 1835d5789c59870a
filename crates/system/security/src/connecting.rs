//! The settings of TLS clients. They trust the CAs in a file, or else the CA store of the system.
//!
//! [`trusting`] also accepts a server whose own certificate is among those CAs.
//! `openssl req -x509` marks a self-signed certificate as an authority, which the rules of the web refuse for a server. Such
//! a certificate needs no host name, because only the holder of its key can complete the handshake.

use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::pem_files::{TlsError, certificates, certified_key, roots, wrong};
use crate::validity::Validity;

/// What errors call the CA store of the system.
const SYSTEM: &str = "the CA store of the system";

/// The CAs in a file, or those of the system.
///
/// # Errors
/// They cannot be read, or there is no valid certificate.
pub fn authorities(file: Option<&Path>) -> Result<RootCertStore, TlsError> {
    trusted(file).map(|(_, roots)| roots)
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

/// The settings of a TLS client that trusts the certificates in a file, or those of the system, and all that they have
/// signed. `own` are the files with its certificate and its key.
///
/// # Errors
/// Those of [`authorities`] and [`connecting`].
pub fn trusting(file: Option<&Path>, own: Option<(&Path, &Path)>) -> Result<ClientConfig, TlsError> {
    let (pinned, roots) = trusted(file)?;
    let mut config = connecting(roots.clone(), own)?;
    let signed =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(config.crypto_provider()));
    let signed = signed.build().map_err(|error| wrong(file.unwrap_or(Path::new(SYSTEM)), &error))?;
    config.dangerous().set_certificate_verifier(Arc::new(Verifier { pinned, signed }));
    Ok(config)
}

fn trusted(file: Option<&Path>) -> Result<(Vec<CertificateDer<'static>>, RootCertStore), TlsError> {
    if let Some(file) = file {
        let certificates = certificates(file)?;
        let roots = roots(&certificates, file)?;
        return Ok((certificates, roots));
    }
    let system = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(system.certs.iter().cloned());
    if roots.is_empty() {
        let cause = system.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
        let problem = format!("it has no certificate{cause}; install ca-certificates, or set SSL_CERT_FILE");
        return Err(wrong(Path::new(SYSTEM), &problem));
    }
    Ok((system.certs, roots))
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
