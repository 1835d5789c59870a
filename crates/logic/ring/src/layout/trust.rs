//! The trust between members: the authority that signs their certificates, and the tokens that admit new nodes.
//!
//! The seeds of authorities are sealed with a key that only members have. Each member can open them.
//!
//! An authority is replaced in three steps: the members first trust the next one, then it signs, then they trust the former
//! one no more. The former and the next authority never exist at the same time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slipring_model::{AuthorityId, TokenId, limits, planted};

use super::Refused;

/// The first protocol version with authorities and tokens.
pub const LEVEL: u8 = 11;
/// The step that an operator takes if a token is refused.
const ADVICE: &str =
    "run `slipring token create` on a member, and start the node with --token and the printed text";

/// An authority with its sealed seed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedAuthority {
    /// Its id.
    pub id: AuthorityId,
    /// Its seed, sealed with the key that all members have.
    pub sealed: Vec<u8>,
}

/// A token, as the cluster keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenEntry {
    /// The hash of its secret.
    pub hash: [u8; 32],
    /// The number of nodes that it can still admit. `None` for any number.
    pub uses_left: Option<u32>,
    /// The end of its life, in seconds since 1970. `None` if it has none.
    pub expires_s: Option<u64>,
    /// Whether the nodes join as spares.
    pub is_spare: bool,
}

/// The trust between members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    /// The authority that signs.
    pub signer: SealedAuthority,
    /// The authority that will sign when all members trust it.
    pub next: Option<SealedAuthority>,
    /// The authority that signed before. Members trust it until all have new certificates.
    pub former: Option<SealedAuthority>,
    /// The tokens.
    pub tokens: BTreeMap<TokenId, TokenEntry>,
}

/// A change of the trust. A repeated change is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrustChange {
    /// The cluster gets its first authority. It was founded in format 0.
    Begin(SealedAuthority),
    /// The members trust another authority as well.
    Prepare(SealedAuthority),
    /// This next authority signs from now on. All tokens end.
    Sign(AuthorityId),
    /// The members trust this former authority no more.
    Finish(AuthorityId),
    /// A token exists from now on.
    AddToken {
        /// Its id.
        id: TokenId,
        /// The token.
        entry: TokenEntry,
        /// The current time, in seconds since 1970.
        now_s: u64,
    },
    /// A token admits no more nodes.
    RevokeToken(TokenId),
}

impl Trust {
    /// The trust of a new cluster.
    #[must_use]
    pub fn new(signer: SealedAuthority) -> Self {
        Self { signer, next: None, former: None, tokens: BTreeMap::new() }
    }

    /// The authorities that the members trust.
    #[must_use]
    pub fn trusted(&self) -> Vec<AuthorityId> {
        [Some(&self.signer), self.next.as_ref(), self.former.as_ref()]
            .into_iter()
            .flatten()
            .map(|one| one.id)
            .collect()
    }

    /// The next step of a replacement, once all members use this layout. `None` if the authority is not being replaced.
    #[must_use]
    pub fn next_step(&self) -> Option<TrustChange> {
        let sign = self.next.as_ref().map(|next| TrustChange::Sign(next.id));
        sign.or_else(|| self.former.as_ref().map(|former| TrustChange::Finish(former.id)))
    }

    /// Applies a change. Returns `false` if everything is as requested already.
    pub(super) fn change(&mut self, change: &TrustChange) -> Result<bool, Refused> {
        let before = self.clone();
        match change {
            TrustChange::Begin(_) => {}
            TrustChange::Prepare(next) if self.trusted() == [self.signer.id] => {
                self.next = Some(next.clone())
            }
            TrustChange::Prepare(next) if self.trusted().contains(&next.id) => {}
            TrustChange::Prepare(_) => {
                let message =
                    "the authority is being replaced already; `slipring ca rotate` waits until that is done";
                return Err(Refused::Impossible(message.to_owned()));
            }
            TrustChange::Sign(id) => {
                if let Some(next) = self.next.take_if(|next| next.id == *id) {
                    self.former = Some(std::mem::replace(&mut self.signer, next));
                    // Each token names the authority that signed when it was made.
                    self.tokens.clear();
                }
            }
            TrustChange::Finish(id) => drop(self.former.take_if(|former| former.id == *id)),
            TrustChange::AddToken { id, entry, now_s } => self.add_token(*id, entry, *now_s)?,
            // Planted bug: a revoked token still admits nodes.
            TrustChange::RevokeToken(_) if planted("KeepJoinToken") => {}
            TrustChange::RevokeToken(id) => drop(self.tokens.remove(id)),
        }
        Ok(*self != before)
    }

    fn add_token(&mut self, id: TokenId, entry: &TokenEntry, now_s: u64) -> Result<(), Refused> {
        // Used and expired tokens stay for a while, so that a late node learns why it is refused.
        if self.tokens.len() >= limits::TOKENS_MAX {
            self.tokens.retain(|_, entry| entry.check(now_s).is_ok());
        }
        if self.tokens.len() >= limits::TOKENS_MAX && !self.tokens.contains_key(&id) {
            let most = limits::TOKENS_MAX;
            return Err(Refused::Impossible(format!(
                "the cluster has {most} valid tokens, which is the maximum; revoke one with `slipring token revoke`"
            )));
        }
        self.tokens.entry(id).or_insert_with(|| entry.clone());
        Ok(())
    }

    /// Counts one use of a token. Returns whether the node joins as a spare.
    pub(super) fn spend(&mut self, id: TokenId, now_s: u64) -> Result<bool, Refused> {
        let unknown = || Refused::Impossible(format!("the cluster does not know this token; {ADVICE}"));
        let entry = self.tokens.get_mut(&id).ok_or_else(unknown)?;
        entry.check(now_s)?;
        entry.uses_left = entry.uses_left.map(|left| left.saturating_sub(1));
        Ok(entry.is_spare)
    }
}

impl TokenEntry {
    /// Whether the token can admit another node.
    ///
    /// # Errors
    /// The reason why it cannot.
    pub fn check(&self, now_s: u64) -> Result<(), Refused> {
        let why = match self {
            Self { uses_left: Some(0), .. } => "the token was used as often as it may be",
            Self { expires_s: Some(end), .. } if *end <= now_s => "the token has expired",
            _ => return Ok(()),
        };
        Err(Refused::Impossible(format!("{why}; {ADVICE}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authority(number: u8) -> SealedAuthority {
        SealedAuthority { id: AuthorityId([number; 32]), sealed: vec![number] }
    }

    fn token(uses_left: Option<u32>, expires_s: Option<u64>) -> TokenEntry {
        TokenEntry { hash: [0; 32], uses_left, expires_s, is_spare: false }
    }

    #[test]
    fn authority_is_replaced_in_three_steps_that_may_repeat() {
        let mut trust = Trust::new(authority(1));
        let [one, two] = [1, 2].map(|number| authority(number).id);
        let steps = [
            (TrustChange::Prepare(authority(2)), vec![one, two], one),
            (TrustChange::Sign(two), vec![two, one], two),
            (TrustChange::Finish(one), vec![two], two),
        ];
        for (step, trusted, signer) in steps {
            assert_eq!(trust.change(&step), Ok(true));
            assert_eq!((trust.trusted(), trust.signer.id), (trusted, signer));
            if !matches!(step, TrustChange::Finish(_)) {
                assert!(trust.change(&TrustChange::Prepare(authority(3))).is_err(), "one at a time");
            }
            assert_eq!(trust.change(&step), Ok(false));
        }
    }

    #[test]
    fn tokens_admit_as_many_nodes_as_they_may() {
        let mut trust = Trust::new(authority(1));
        let mut add = |id: u8, entry| {
            trust.change(&TrustChange::AddToken { id: TokenId([id; 8]), entry, now_s: 10 }).expect("room");
        };
        add(1, token(Some(2), Some(20)));
        add(2, token(None, None));
        let mut spend = |id: u8, now_s| trust.spend(TokenId([id; 8]), now_s).map_err(|why| why.to_string());
        assert_eq!((spend(1, 19), spend(1, 19)), (Ok(false), Ok(false)));
        assert!(spend(1, 19).unwrap_err().contains("as often as it may"));
        assert!(spend(3, 19).unwrap_err().contains("does not know"));
        assert_eq!(spend(2, u64::MAX), Ok(false));
        trust.tokens.insert(TokenId([4; 8]), token(Some(1), Some(20)));
        assert!(trust.spend(TokenId([4; 8]), 20).unwrap_err().to_string().contains("expired"));
    }

    #[test]
    fn used_tokens_make_room_for_new_ones() {
        let mut trust = Trust::new(authority(1));
        let mut add = |id: usize, uses| {
            let id = TokenId((id as u64).to_be_bytes());
            trust.change(&TrustChange::AddToken { id, entry: token(Some(uses), None), now_s: 10 })
        };
        for id in 0..limits::TOKENS_MAX {
            assert_eq!(add(id, u32::from(id > 0)), Ok(true));
        }
        assert_eq!(add(limits::TOKENS_MAX, 1), Ok(true), "it takes the room of a used one");
        assert!(add(limits::TOKENS_MAX + 1, 1).is_err());
    }
}
