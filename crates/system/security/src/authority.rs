//! The authority of a cluster signs the certificates of the cluster's nodes.
//!
//! A seed always makes the same authority. So each holder of the seed can sign, and the authority's own certificate needs no
//! storage. The id of an authority is the SHA-256 of its public key.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair, KeyUsagePurpose, PKCS_ED25519, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use slipring_model::AuthorityId;

use crate::secret::{Secret, hash};

/// The time for which a certificate is valid. Nodes renew their certificates after two thirds of it.
pub const CERTIFICATE_LIFE: Duration = Duration::from_hours(90 * 24);
/// The name in the certificates of nodes. Certificates for other purposes have other names.
pub const NODE_NAME: &str = "node.slipring.internal";
/// A certificate begins to be valid this long before it is signed, because clocks differ.
const BEFORE: Duration = Duration::from_hours(24);

/// An authority with its key.
pub struct Authority {
    id: AuthorityId,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    /// The authority with this seed.
    #[must_use]
    pub fn from_seed(seed: &Secret) -> Self {
        let key = key_pair(seed);
        let mut params = named("slipring authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.serial_number = Some(1_u64.into());
        let id = AuthorityId(hash(key.public_key_raw()));
        let issuer = CertifiedIssuer::self_signed(params, key).expect("the parameters are valid");
        Self { id, issuer }
    }

    /// The id, which others compare with the authorities that they trust.
    #[must_use]
    pub fn id(&self) -> AuthorityId {
        self.id
    }

    /// Signs a certificate for the key with this seed, under these host names or IP addresses. Returns the chain to present.
    ///
    /// `now` is the time since 1970.
    #[must_use]
    pub fn certify(
        &self,
        seed: &Secret,
        names: &[&str],
        now: Duration,
    ) -> Option<Vec<CertificateDer<'static>>> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = named("slipring");
        params.subject_alt_names = CertificateParams::new(names).ok()?.subject_alt_names;
        date(&mut params, now);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let signed = params.signed_by(&key_pair(seed), &self.issuer).ok()?;
        Some(vec![signed.der().clone(), self.issuer.der().clone()])
    }
}

/// A certificate that the key with this seed has signed for itself. It proves the key, and nothing else.
pub(crate) fn self_signed(seed: &Secret) -> CertificateDer<'static> {
    named("slipring").self_signed(&key_pair(seed)).expect("the parameters are valid").der().clone()
}

/// Sets the beginning, the end and the number of a certificate that is signed at `now`.
pub(crate) fn date(params: &mut CertificateParams, now: Duration) {
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(BEFORE);
    params.not_after = epoch + (now + CERTIFICATE_LIFE);
    params.serial_number = Some(now.as_secs().into());
}

/// The parameters of a certificate with this name.
pub(crate) fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn key_pair(seed: &Secret) -> KeyPair {
    KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8(seed), &PKCS_ED25519).expect("the key was just encoded")
}

/// The Ed25519 key with this seed, as TLS libraries read it.
pub(crate) fn pkcs8(seed: &Secret) -> PrivatePkcs8KeyDer<'static> {
    // RFC 8410, section 7: a version 1 key without its public half.
    const HEAD: [u8; 16] = [48, 46, 2, 1, 0, 48, 5, 6, 3, 43, 101, 112, 4, 34, 4, 32];
    [&HEAD[..], &seed.0].concat().into()
}
