//! The certificate of a node's client ports, if the cluster issues it.
//!
//! The node signs it for itself. A connection that needs a newer one signs it: after two thirds of its life, and when the
//! cluster has a new authority.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::client_authority::{ClientAuthority, is_name};
use crate::credentials::{Credentials, is_due, now, renewal};
use crate::secret::Secret;

/// The certificate of a node's client ports.
pub struct IssuedCertificate {
    credentials: Arc<Credentials>,
    names: Vec<String>,
    latest: Mutex<Option<Issued>>,
}

struct Issued {
    /// The seed of the authority.
    seed: Secret,
    authority: String,
    key: Arc<CertifiedKey>,
    renew_at: Duration,
}

impl fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IssuedCertificate({:?})", self.names)
    }
}

impl IssuedCertificate {
    /// A certificate for a node under these host names and IP addresses. Invalid names are left out.
    #[must_use]
    pub fn new(credentials: Arc<Credentials>, mut names: Vec<String>) -> Self {
        names.retain(|name| is_name(name));
        Self { credentials, names, latest: Mutex::new(None) }
    }

    /// The certificate of the authority, with which clients check the ports, in the PEM format. `None` if the cluster has no
    /// authority yet.
    #[must_use]
    pub fn authority(&self) -> Option<String> {
        self.latest(now(), |latest| latest.authority.clone())
    }

    fn latest<R>(&self, now: Duration, read: impl FnOnce(&Issued) -> R) -> Option<R> {
        let seed = self.credentials.authority_seed()?;
        let mut latest = self.latest.lock();
        if latest.as_ref().is_none_or(|latest| latest.seed != seed || is_due(latest.renew_at, now)) {
            let authority = ClientAuthority::of(&seed);
            let key = Arc::new(authority.certify(&self.names, now)?);
            *latest = Some(Issued { seed, authority: authority.pem(), key, renew_at: renewal(now) });
        }
        latest.as_ref().map(read)
    }
}

impl ResolvesServerCert for IssuedCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.latest(now(), |latest| Arc::clone(&latest.key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::CERTIFICATE_LIFE;
    use crate::credentials::Rules;

    #[test]
    fn certificate_follows_time_and_the_authority() {
        let credentials = Arc::new(Credentials::new(Secret([1; 32]), None));
        let names = ["localhost", "not a name\u{e4}", "127.0.0.1"].map(str::to_owned).to_vec();
        let issued = IssuedCertificate::new(Arc::clone(&credentials), names);
        assert_eq!(issued.names, ["localhost", "127.0.0.1"]);
        let at = |now| issued.latest(now, |latest| latest.key.cert.clone());
        assert_eq!(at(now()), None, "there is no authority yet");
        let adopt = |epoch, seed| {
            credentials.adopt(Rules { epoch, seed: Some(Secret([seed; 32])), ..Rules::default() });
        };
        adopt(1, 7);
        let first = at(now()).expect("issued");
        assert_eq!(at(now() + CERTIFICATE_LIFE / 2), Some(first.clone()));
        let second = at(now() + CERTIFICATE_LIFE * 3 / 4).expect("renewed");
        assert_ne!(second, first);
        let authority = issued.authority();
        adopt(2, 8);
        assert_ne!(issued.authority(), authority);
    }
}
