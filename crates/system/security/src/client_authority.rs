//! The authority that signs the certificates of a cluster's client ports.
//!
//! Many clients do not accept the Ed25519 keys of nodes. So this authority has a P-256 key, which is derived from the seed of
//! the cluster's authority. All members derive the same key, and no member stores it.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::sign::CertifiedKey;

use crate::authority::{date, named};
use crate::secret::Secret;
use crate::tls::provider;

/// The length of a line in a PEM file.
const LINE: usize = 64;

/// The authority for client ports.
pub(crate) struct ClientAuthority(CertifiedIssuer<'static, KeyPair>);

impl ClientAuthority {
    /// The one that belongs to the authority with this seed.
    pub(crate) fn of(seed: &Secret) -> Self {
        let key = PrivatePkcs8KeyDer::from(pkcs8(seed.derive("authority of client ports")));
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ECDSA_P256_SHA256);
        let mut params = named("slipring client ports");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // Firefox refuses two authorities with one name and one number. By default, the number is a hash of the key.
        params.serial_number = None;
        let issuer = CertifiedIssuer::self_signed(params, key.expect("the key was just encoded"));
        Self(issuer.expect("the parameters are valid"))
    }

    /// The certificate with which clients check the ports, in the PEM format.
    pub(crate) fn pem(&self) -> String {
        let text = STANDARD.encode(self.0.der());
        let lines = text.as_bytes().chunks(LINE).map(|line| String::from_utf8_lossy(line));
        let lines: Vec<_> = lines.collect();
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    }

    /// A new key, with a certificate for these host names and IP addresses. `None` if a name is invalid.
    pub(crate) fn certify(&self, names: &[String], now: Duration) -> Option<CertifiedKey> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).ok()?;
        let mut params = named("slipring");
        params.subject_alt_names = CertificateParams::new(names).ok()?.subject_alt_names;
        date(&mut params, now);
        // Browsers refuse two certificates with one number. By default, it is a hash of the key.
        params.serial_number = None;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // Python needs it.
        params.use_authority_key_identifier_extension = true;
        let signed = params.signed_by(&key, &self.0).ok()?;
        let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        CertifiedKey::from_der(vec![signed.der().clone()], key, &provider()).ok()
    }
}

/// Whether a certificate can have this host name or IP address.
pub(crate) fn is_name(name: &str) -> bool {
    !name.is_empty() && CertificateParams::new([name.to_owned()]).is_ok()
}

/// The P-256 key with these bytes, as TLS libraries read it (RFC 5208 and RFC 5915, without the public key).
fn pkcs8(Secret(mut key): Secret) -> Vec<u8> {
    const HEAD: [u8; 35] = [
        48, 65, 2, 1, 0, 48, 19, 6, 7, 42, 134, 72, 206, 61, 2, 1, 6, 8, 42, 134, 72, 206, 61, 3, 1, 7, 4,
        39, 48, 37, 2, 1, 1, 4, 32,
    ];
    // Each number below the order of the curve is a key.
    key[0] &= 0x7f;
    [&HEAD[..], &key].concat()
}

#[cfg(test)]
mod tests {
    use rustls::RootCertStore;
    use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
    use rustls::server::ParsedCertificate;

    use super::*;

    const NOW: Duration = Duration::from_hours(500_000);

    #[test]
    fn each_member_signs_for_the_clients_of_all() {
        let [one, same, other] = [1, 1, 2].map(|seed| ClientAuthority::of(&Secret([seed; 32])));
        let names = ["127.0.0.1".to_owned(), "a.example".to_owned()];
        let own = one.certify(&names, NOW).expect("valid names");
        let certificate = ParsedCertificate::try_from(&own.cert[0]).expect("a certificate");
        let is_valid = |authority: &ClientAuthority| {
            let mut roots = RootCertStore::empty();
            roots
                .add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).expect("PEM"))
                .expect("valid");
            let algorithms = provider().signature_verification_algorithms.all;
            let now = UnixTime::since_unix_epoch(NOW);
            verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], now, algorithms).is_ok()
        };
        assert_eq!([&one, &same, &other].map(is_valid), [true, true, false]);
        let has = |name: &'static str| {
            verify_server_name(&certificate, &ServerName::try_from(name).expect("a name")).is_ok()
        };
        assert_eq!(["127.0.0.1", "a.example", "b.example"].map(has), [true, true, false]);
    }
}
