//! Checks the certificates of other nodes.
//!
//! The public key in a certificate is the node's id. TLS has proven that the node has the secret key, so these checks decide
//! only whether the cluster's authority has signed the certificate.
//!
//! Clocks may differ by up to [`CLOCKS_DIFFER`]. So no certificate fails because of a clock that is a day off.

use std::time::Duration;

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use slipring_model::{AuthorityId, NodeId};
use thiserror::Error as ThisError;

use crate::authority::NODE_NAME;
use crate::secret::hash;
use crate::tls::provider;

/// A certificate counts this long before it begins and after it ends.
const CLOCKS_DIFFER: Duration = Duration::from_hours(48);
/// The beginning of an Ed25519 key in a certificate (RFC 8410).
const ED25519: [u8; 12] = [48, 42, 48, 5, 6, 3, 43, 101, 112, 3, 33, 0];

/// The reason why a certificate is refused.
#[derive(Clone, Debug, ThisError, PartialEq, Eq)]
pub enum Distrust {
    /// It is no certificate of an Ed25519 key, or its signature is wrong.
    #[error("the certificate is invalid; start the node with this release of slipring")]
    Invalid,
    /// No authority has signed it.
    #[error(
        "the node has no certificate of this cluster: run `slipring token create` on a member, and start the node with \
         --token and the printed text"
    )]
    SelfSigned,
    /// The authority of another cluster has signed it.
    #[error(
        "the two nodes trust different authorities: they belong to different clusters, or the token is older than the last \
         `slipring ca rotate`; run `slipring token create` on a member of the cluster to join, and start the new node with \
         --token and the printed text"
    )]
    Foreign,
    /// It has ended, or has not begun.
    #[error(
        "the certificate is not valid at this time ({days} days off): set the clocks of both machines, and start the node \
         again"
    )]
    Time {
        /// The days since its end, or until its beginning. 0 if the certificate does not tell.
        days: u64,
    },
    /// The node has shown a token that the cluster does not know.
    #[error(
        "the cluster does not know the node's token: it was revoked, or has expired; run `slipring token create` on a \
         member, and start the node with --token and the printed text"
    )]
    Token,
    /// It was signed for another purpose.
    #[error("the certificate is for another purpose than connections between nodes; remove it from the node")]
    Name,
}

/// The id of the node with this certificate; `None` if the certificate cannot be read.
#[must_use]
pub fn node_of(certificate: &CertificateDer<'_>) -> Option<NodeId> {
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    let key = parsed.subject_public_key_info();
    NodeId::from_slice(key.strip_prefix(&ED25519[..])?)
}

/// Checks that one of the `trusted` authorities has signed the first certificate of a chain, for a node.
///
/// `now` is the time since 1970.
///
/// # Errors
/// [`Distrust`].
pub fn check(chain: &[CertificateDer<'_>], trusted: &[AuthorityId], now: Duration) -> Result<(), Distrust> {
    let (own, others) = chain.split_first().ok_or(Distrust::Invalid)?;
    let is_trusted = |other: &&CertificateDer<'_>| {
        node_of(other).is_some_and(|key| trusted.contains(&AuthorityId(hash(&key.0))))
    };
    let authority = others.iter().find(is_trusted);
    let authority =
        authority.ok_or(if others.is_empty() { Distrust::SelfSigned } else { Distrust::Foreign })?;
    let parsed = ParsedCertificate::try_from(own).map_err(|_| Distrust::Invalid)?;
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone().into_owned()).map_err(|_| Distrust::Invalid)?;
    let algorithms = provider().signature_verification_algorithms.all;
    let at = |now: Duration| {
        let now = UnixTime::since_unix_epoch(now);
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms)
    };
    let (earlier, later) = (now.saturating_sub(CLOCKS_DIFFER), now + CLOCKS_DIFFER);
    at(now).or_else(|_| at(earlier)).or_else(|_| at(later)).map_err(|error| reason(&error, now))?;
    let name = ServerName::try_from(NODE_NAME).expect("the name is valid");
    verify_server_name(&parsed, &name).map_err(|_| Distrust::Name)
}

fn reason(error: &Error, now: Duration) -> Distrust {
    let days = |other: UnixTime| now.as_secs().abs_diff(other.as_secs()) / (24 * 3_600);
    match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            Distrust::Time { days: days(*not_after) }
        }
        Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
            Distrust::Time { days: days(*not_before) }
        }
        Error::InvalidCertificate(CertificateError::Expired | CertificateError::NotValidYet) => {
            Distrust::Time { days: 0 }
        }
        _ => Distrust::Invalid,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::{Authority, CERTIFICATE_LIFE, self_signed};
    use crate::secret::Secret;

    const DAY: Duration = Duration::from_hours(24);
    const NOW: Duration = Duration::from_hours(500_000);

    fn authority(number: u8) -> Authority {
        Authority::from_seed(&Secret([number; 32]))
    }

    fn chain(authority: &Authority, name: &str) -> Vec<CertificateDer<'static>> {
        authority.certify(&Secret([9; 32]), &[name], NOW).expect("a valid name")
    }

    #[test]
    fn certificates_of_the_clusters_authority_are_trusted() {
        let (ours, theirs) = (authority(1), authority(2));
        let good = chain(&ours, NODE_NAME);
        let trusted = [theirs.id(), ours.id()];
        assert_eq!(check(&good, &trusted, NOW), Ok(()));
        assert_eq!(check(&good, &[theirs.id()], NOW), Err(Distrust::Foreign));
        assert_eq!(check(&good[..1], &trusted, NOW), Err(Distrust::SelfSigned));
        assert_eq!(check(&[], &trusted, NOW), Err(Distrust::Invalid));
        assert_eq!(check(&chain(&ours, "localhost"), &trusted, NOW), Err(Distrust::Name));
        let own = self_signed(&Secret([9; 32]));
        assert_eq!(node_of(&own), node_of(&good[0]), "both are of one key");
        assert_eq!(check(&[own], &trusted, NOW), Err(Distrust::SelfSigned));
    }

    #[test]
    fn borrowed_authorities_and_changed_certificates_are_refused() {
        let (ours, theirs) = (authority(1), authority(2));
        let (good, foreign) = (chain(&ours, NODE_NAME), chain(&theirs, NODE_NAME));
        let borrowed = [foreign[0].clone(), good[1].clone()];
        assert_eq!(check(&borrowed, &[ours.id()], NOW), Err(Distrust::Invalid));
        // A node's own certificate must not sign others.
        assert_eq!(check(&[foreign[0].clone(), good[0].clone()], &[ours.id()], NOW), Err(Distrust::Foreign));
        for index in (0..good[0].len()).step_by(7) {
            let mut bytes = good[0].to_vec();
            bytes[index] ^= 1;
            assert!(check(&[bytes.into(), good[1].clone()], &[ours.id()], NOW).is_err(), "byte {index}");
        }
    }

    #[test]
    fn clocks_may_be_a_day_off() {
        let ours = authority(1);
        let good = chain(&ours, NODE_NAME);
        let at = |now| check(&good, &[ours.id()], now);
        assert_eq!((at(NOW - DAY * 2), at(NOW + CERTIFICATE_LIFE + DAY)), (Ok(()), Ok(())));
        assert_eq!(at(NOW - DAY * 4), Err(Distrust::Time { days: 3 }));
        assert_eq!(at(NOW + CERTIFICATE_LIFE + DAY * 3), Err(Distrust::Time { days: 3 }));
        assert!(Distrust::Time { days: 3 }.to_string().contains("clocks"));
    }
}
