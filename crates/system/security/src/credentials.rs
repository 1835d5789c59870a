//! The certificate that this node presents, and its rules for the certificates of others.
//!
//! Each member of a cluster can open the seed of the cluster's authority, so it signs and renews its own certificate. No
//! other node takes part, and certificates are not stored. A connection that needs a newer certificate signs it.
//!
//! Invariant: without a rule of the cluster, a node that has a token trusts only the authority of that token.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::RwLock;
use rustls::crypto::aws_lc_rs::sign::any_eddsa_type;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use slipring_model::{AuthorityId, NodeId, TokenId, planted};

use crate::authority::{Authority, CERTIFICATE_LIFE, NODE_NAME, pkcs8, self_signed};
use crate::certificate::{Distrust, check, node_of};
use crate::secret::Secret;
use crate::tls::PeerTls;
use crate::token::Token;

/// A clock that was set back by more than this needs a new certificate.
const CLOCK_STEP: Duration = Duration::from_hours(1);

/// The rules of a cluster, from its layout.
#[derive(Clone, Default)]
pub struct Rules {
    /// The epoch of the layout. Rules of an earlier one are ignored.
    pub epoch: u64,
    /// The authorities that the members trust. `None` if the cluster has no authority yet. Then the list of members decides.
    pub trusted: Option<Vec<AuthorityId>>,
    /// The seed of the authority that signs now.
    pub seed: Option<Secret>,
    /// The hashes of the secrets of all tokens.
    pub tokens: BTreeMap<TokenId, [u8; 32]>,
    /// The members.
    pub members: BTreeSet<NodeId>,
}

/// The other side of a connection, after TLS has proven its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Examined {
    /// Its id.
    pub node: NodeId,
    /// The reason why its certificate does not count, if it does not.
    pub distrust: Option<Distrust>,
}

/// This node's certificate, and its rules for those of others.
pub struct Credentials {
    seed: Secret,
    token: Option<Token>,
    state: RwLock<State>,
}

struct State {
    rules: Rules,
    /// The latest rules from this node's own layout.
    agreed: Rules,
    authority: Option<Authority>,
    own: Arc<CertifiedKey>,
    renew_at: Duration,
}

impl Credentials {
    /// The credentials of the node with the key `seed`. `token` is the one with which it joins or founds a cluster.
    #[must_use]
    pub fn new(seed: Secret, token: Option<Token>) -> Self {
        let mut rules = Rules::default();
        if let Some(token) = &token {
            let founding = token.founding_authority();
            let authority = token.cluster.map(|(_, authority)| authority);
            rules.trusted =
                Some(authority.into_iter().chain(founding.as_ref().map(|(_, own)| own.id())).collect());
            rules.seed = founding.map(|(seed, _)| seed);
        }
        let own = present(&seed, vec![self_signed(&seed)]);
        let state = State {
            rules: Rules::default(),
            agreed: Rules::default(),
            authority: None,
            own,
            renew_at: Duration::MAX,
        };
        let credentials = Self { seed, token, state: RwLock::new(state) };
        credentials.adopt(rules);
        credentials
    }

    /// The token with which the node joins or founds a cluster.
    #[must_use]
    pub fn token(&self) -> Option<&Token> {
        self.token.as_ref()
    }

    /// Uses the rules of this node's own layout, unless they are older than the current ones.
    pub fn adopt(&self, rules: Rules) {
        let mut state = self.state.write();
        if rules.epoch >= state.agreed.epoch {
            state.agreed = rules.clone();
        }
        if rules.epoch >= state.rules.epoch {
            self.follow(&mut state, rules);
        }
    }

    /// Uses rules that one member has reported, because other members refuse this node.
    ///
    /// The report may be wrong. So the next report replaces it even if its epoch is lower, and the members that this node
    /// knew can still answer. If the next report is older than this node's own layout, the own layout counts again.
    pub fn learn(&self, mut rules: Rules) {
        let mut state = self.state.write();
        if rules.epoch < state.agreed.epoch {
            rules = state.agreed.clone();
        }
        rules.members.extend(&state.agreed.members);
        self.follow(&mut state, rules);
    }

    fn follow(&self, state: &mut State, mut rules: Rules) {
        // Planted bug: a node still trusts an authority that was replaced.
        if let Some(trusted) = rules.trusted.as_mut().filter(|_| planted("KeepFormerAuthority")) {
            trusted.extend(state.rules.trusted.iter().flatten());
        }
        if rules.seed != state.rules.seed {
            state.authority = rules.seed.as_ref().map(Authority::from_seed);
            self.certify(state, now());
        }
        state.rules = rules;
    }

    /// The seed of the authority that signs now. `None` if this node does not know it.
    pub(crate) fn authority_seed(&self) -> Option<Secret> {
        self.state.read().rules.seed.clone()
    }

    /// The certificate for a new connection at `now`, the time since 1970. Signs a new one if two thirds of the last one's life
    /// are over.
    #[must_use]
    pub fn certificate(&self, now: Duration) -> Arc<CertifiedKey> {
        let state = self.state.read();
        if !is_due(state.renew_at, now) {
            return Arc::clone(&state.own);
        }
        drop(state);
        let mut state = self.state.write();
        if is_due(state.renew_at, now) {
            self.certify(&mut state, now);
        }
        Arc::clone(&state.own)
    }

    fn certify(&self, state: &mut State, now: Duration) {
        let chain =
            state.authority.as_ref().and_then(|authority| authority.certify(&self.seed, &[NODE_NAME], now));
        state.renew_at = if chain.is_some() { renewal(now) } else { Duration::MAX };
        state.own = present(&self.seed, chain.unwrap_or_else(|| vec![self_signed(&self.seed)]));
    }

    /// Reads and checks the certificates of the other side of a connection.
    ///
    /// # Errors
    /// [`Distrust::Invalid`]: the first one has no key of a node.
    pub fn examine(&self, chain: &[CertificateDer<'_>]) -> Result<Examined, Distrust> {
        let node = chain.first().and_then(node_of).ok_or(Distrust::Invalid)?;
        let state = self.state.read();
        // Planted bug: a peer needs no certificate if the layout lists its id.
        if planted("TrustUncertified") && state.rules.members.contains(&node) {
            return Ok(Examined { node, distrust: None });
        }
        let trusted = state.rules.trusted.as_ref();
        Ok(Examined { node, distrust: trusted.and_then(|trusted| check(chain, trusted, now()).err()) })
    }

    /// Whether the other side may ask to join or to return. A member may do so without a valid certificate, because TLS has
    /// proven its id. Other nodes need a certificate or the secret of a token.
    ///
    /// # Errors
    /// [`Distrust`].
    pub fn check_guest(&self, guest: &Examined, secret: Option<&Secret>) -> Result<(), Distrust> {
        let Some(distrust) = &guest.distrust else { return Ok(()) };
        let rules = &self.state.read().rules;
        let is_known = |secret: &Secret| {
            rules.tokens.get(&secret.token_id()).is_some_and(|known| secret.has_hash(known))
        };
        match secret {
            _ if rules.members.contains(&guest.node) => Ok(()),
            Some(secret) if is_known(secret) => Ok(()),
            Some(_) => Err(Distrust::Token),
            None => Err(distrust.clone()),
        }
    }

    /// The settings of connections with other nodes. They follow later changes of these credentials.
    #[must_use]
    pub fn tls(self: &Arc<Self>) -> PeerTls {
        let credentials = Arc::clone(self);
        PeerTls::new(Arc::new(move || credentials.certificate(now())))
    }
}

fn present(seed: &Secret, chain: Vec<CertificateDer<'static>>) -> Arc<CertifiedKey> {
    let key = any_eddsa_type(&pkcs8(seed)).expect("the key was just encoded");
    Arc::new(CertifiedKey::new(chain, key))
}

/// The time at which a certificate of `signed` is renewed.
pub(crate) fn renewal(signed: Duration) -> Duration {
    signed + CERTIFICATE_LIFE * 2 / 3
}

/// Whether a certificate must be renewed.
pub(crate) fn is_due(renew_at: Duration, now: Duration) -> bool {
    // The clock was set back if the certificate was signed in the future.
    let is_early = renew_at != Duration::MAX && renewal(now + CLOCK_STEP) < renew_at;
    now >= renew_at || is_early
}

/// The time since 1970 by this machine's clock.
pub(crate) fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use slipring_model::ClusterId;

    use super::*;

    fn credentials(number: u8, token: Option<Token>) -> Credentials {
        Credentials::new(Secret([number; 32]), token)
    }

    fn founding() -> Token {
        Token { secret: Secret([7; 32]), cluster: None }
    }

    fn examined(by: &Credentials, other: &Credentials) -> Examined {
        by.examine(&other.state.read().own.cert).expect("a certificate of a node")
    }

    #[test]
    fn founders_with_one_token_trust_each_other_at_once() {
        let (one, other) = (credentials(1, Some(founding())), credentials(2, Some(founding())));
        assert_eq!(examined(&one, &other).distrust, None);
        assert_eq!(examined(&other, &one).distrust, None);
        let stranger = credentials(3, None);
        let guest = examined(&one, &stranger);
        assert_eq!(guest.distrust, Some(Distrust::SelfSigned));
        assert_eq!(one.check_guest(&guest, None), Err(Distrust::SelfSigned));
        assert_eq!(
            examined(&stranger, &one).distrust,
            None,
            "without a cluster and a token it trusts each key"
        );
    }

    #[test]
    fn strangers_need_the_secret_of_a_known_token() {
        let member = credentials(1, Some(founding()));
        let (seed, authority) = founding().founding_authority().expect("a founding token");
        let token = Token { secret: Secret([8; 32]), cluster: Some((ClusterId::default(), authority.id())) };
        let joiner = credentials(2, Some(token.clone()));
        assert_eq!(examined(&joiner, &member).distrust, None, "it recognizes the cluster");
        let guest = examined(&member, &joiner);
        let secret = Some(&token.secret);
        assert_eq!(member.check_guest(&guest, secret), Err(Distrust::Token));
        let tokens = BTreeMap::from([(token.id(), token.secret.hash())]);
        let (trusted, seed) = (Some(vec![authority.id()]), Some(seed));
        let rules = Rules { epoch: 2, trusted, seed, tokens, members: BTreeSet::new() };
        member.adopt(rules.clone());
        assert_eq!(member.check_guest(&guest, secret), Ok(()));
        member.adopt(Rules { epoch: 1, ..Rules::default() });
        assert_eq!(member.check_guest(&guest, secret), Ok(()), "older rules are ignored");
        member.adopt(Rules {
            epoch: 3,
            tokens: BTreeMap::new(),
            members: BTreeSet::from([guest.node]),
            ..rules
        });
        assert_eq!(member.check_guest(&guest, None), Ok(()), "a member may return");
    }

    #[test]
    fn wrong_report_of_a_member_is_replaced() {
        let (node, friend) = (credentials(1, Some(founding())), credentials(2, None));
        let friend = examined(&friend, &friend).node;
        let rules = |epoch, seed: u8, members: &[NodeId]| {
            let seed = Secret([seed; 32]);
            let trusted = Some(vec![Authority::from_seed(&seed).id()]);
            let members = members.iter().copied().collect();
            Rules { epoch, trusted, seed: Some(seed), tokens: BTreeMap::new(), members }
        };
        let signer = |number| Some(Secret([number; 32]));
        node.adopt(rules(5, 10, &[friend]));
        node.learn(rules(u64::MAX, 11, &[]));
        assert_eq!(node.authority_seed(), signer(11), "it is the only report");
        let stranger = Examined { node: friend, distrust: Some(Distrust::Foreign) };
        assert_eq!(node.check_guest(&stranger, None), Ok(()), "the other members can still answer");
        node.learn(rules(7, 12, &[friend]));
        assert_eq!(node.authority_seed(), signer(12));
        node.adopt(rules(6, 10, &[friend]));
        assert_eq!(node.authority_seed(), signer(12), "the own layout is still older");
        node.adopt(rules(8, 13, &[friend]));
        node.learn(rules(7, 12, &[friend]));
        assert_eq!(node.authority_seed(), signer(13), "the own layout is newer");
        node.learn(rules(u64::MAX, 11, &[]));
        node.learn(rules(7, 12, &[friend]));
        assert_eq!(node.authority_seed(), signer(13), "it counts again");
    }

    #[test]
    fn connections_renew_certificates_after_two_thirds_of_life() {
        let node = credentials(1, Some(founding()));
        let first = node.certificate(now()).cert.clone();
        assert_eq!(node.certificate(now() + CERTIFICATE_LIFE / 2).cert, first);
        let later = now() + CERTIFICATE_LIFE * 2 / 3;
        let second = node.certificate(later).cert.clone();
        assert_ne!(second, first);
        let trusted = node.state.read().rules.trusted.clone().expect("an authority");
        assert_eq!(check(&second, &trusted, later + CERTIFICATE_LIFE / 2), Ok(()));
        assert!(check(&first, &trusted, later + CERTIFICATE_LIFE / 2).is_err());
    }
}
