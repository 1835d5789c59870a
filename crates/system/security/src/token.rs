//! Tokens to join a cluster.
//!
//! A member makes a token for one cluster. It has the id of the cluster's authority, so the joining node recognizes the
//! cluster before it shows the secret.
//!
//! Nodes that found a cluster together share a founding token. The authority of the new cluster is derived from its secret.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use slipring_model::{AuthorityId, ClusterId, TokenId};
use thiserror::Error;

use crate::authority::Authority;
use crate::secret::{Secret, hash};

/// The beginning of each token.
const PREFIX: &str = "slipring1.";
const CHECKSUM_BYTES: usize = 4;

/// A token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The secret that admits the node.
    pub secret: Secret,
    /// The cluster and its authority. `None` in a founding token.
    pub cluster: Option<(ClusterId, AuthorityId)>,
}

/// The text is no token.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum InvalidToken {
    /// It begins differently.
    #[error("this is no token: a token begins with {PREFIX}, and `slipring token create` prints one")]
    Prefix,
    /// A part of it is missing or was changed.
    #[error("the token is not complete: copy the whole line that `slipring token create` printed")]
    Incomplete,
}

impl Token {
    /// The id, under which the cluster knows this token. It does not reveal the secret.
    #[must_use]
    pub fn id(&self) -> TokenId {
        self.secret.token_id()
    }

    /// The authority of the cluster that this token founds. `None` if the token belongs to an existing cluster.
    #[must_use]
    pub fn founding_authority(&self) -> Option<(Secret, Authority)> {
        let seed = self.cluster.is_none().then(|| self.secret.derive("authority"))?;
        let authority = Authority::from_seed(&seed);
        Some((seed, authority))
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.secret.0.to_vec();
        if let Some((cluster, authority)) = &self.cluster {
            bytes.extend([&cluster.0[..], &authority.0].concat());
        }
        bytes.extend(checksum(&bytes));
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Token {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let text = text.trim().strip_prefix(PREFIX).ok_or(InvalidToken::Prefix)?;
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| InvalidToken::Incomplete)?;
        let (bytes, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(InvalidToken::Incomplete)?;
        let (secret, rest) = bytes.split_first_chunk().ok_or(InvalidToken::Incomplete)?;
        let cluster = match rest.split_at_checked(16) {
            _ if rest.is_empty() => None,
            Some((cluster, authority)) => {
                ClusterId::from_slice(cluster).zip(AuthorityId::from_slice(authority))
            }
            None => return Err(InvalidToken::Incomplete),
        };
        match checksum(bytes) == *sum && cluster.is_some() != rest.is_empty() {
            true => Ok(Self { secret: Secret(*secret), cluster }),
            false => Err(InvalidToken::Incomplete),
        }
    }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    *hash(bytes).first_chunk().expect("a hash is longer")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn tokens_are_read_whole_or_refused() {
        let cluster = Some((ClusterId([2; 16]), AuthorityId([3; 32])));
        for token in
            [Token { secret: Secret([1; 32]), cluster }, Token { secret: Secret([1; 32]), cluster: None }]
        {
            let text = token.to_string();
            assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));
            for length in 0..text.len() {
                let cut = text[..length].parse::<Token>();
                let expected =
                    if length < PREFIX.len() { InvalidToken::Prefix } else { InvalidToken::Incomplete };
                assert_eq!(cut, Err(expected), "{length}");
            }
            assert!(!format!("{token:?}").contains("1, 1"), "a secret is never printed by accident");
        }
    }

    #[test]
    fn founding_tokens_make_one_authority() {
        let of = |number| Token { secret: Secret([number; 32]), cluster: None };
        let id = |token: Token| token.founding_authority().map(|(_, authority)| authority.id());
        assert_eq!(id(of(1)), id(of(1)));
        assert_ne!(id(of(1)), id(of(2)));
        assert_ne!(of(1).id(), of(2).id());
        assert_eq!(id(Token { cluster: Some(Default::default()), ..of(1) }), None);
    }

    proptest! {
        #[test]
        fn any_text_is_a_token_or_refused(text in ".{0,200}") {
            let _ = text.parse::<Token>();
            let _ = format!("{PREFIX}{text}").parse::<Token>();
        }
    }
}
