//! The token with which a cluster joins a federation. It names the inviting cluster's authority, so the newcomer recognizes that cluster
//! before it shows the secret.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind};
use slipring_node::security::sha256;

const PREFIX: &str = "slipring-federation1.";
/// The beginning of the tokens for nodes.
const NODE_PREFIX: &str = "slipring1.";
const CHECKSUM_BYTES: usize = 4;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invitation {
    pub(crate) federation: u64,
    pub(crate) cluster: [u8; 16],
    pub(crate) authority: [u8; 32],
    pub(crate) secret: [u8; 32],
    /// The peer addresses of some nodes of the cluster.
    pub(crate) addresses: Vec<String>,
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = postcard::to_vec(self).map_err(|_| fmt::Error)?;
        bytes.extend(sha256(&bytes).into_iter().take(CHECKSUM_BYTES));
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Invitation {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = |problem: &str| {
            let message = format!(
                "{problem}; nothing was changed: copy the whole line that `slipring federation invite` prints"
            );
            Error::new(ErrorKind::Invalid, message)
        };
        // A mail or a terminal may have broken the line.
        let text: String =
            text.chars().filter(|letter| !letter.is_whitespace() && *letter != '\u{feff}').collect();
        let body = text.strip_prefix(PREFIX).ok_or_else(|| match text.starts_with(NODE_PREFIX) {
            true => invalid("this token admits a node to a cluster, not a cluster to a federation"),
            false => invalid("this is no invitation"),
        })?;
        let bytes = URL_SAFE_NO_PAD.decode(body).unwrap_or_default();
        let whole =
            bytes.split_last_chunk::<CHECKSUM_BYTES>().filter(|(body, sum)| sha256(body).starts_with(*sum));
        whole
            .and_then(|(body, _)| postcard::from_bytes(body).ok())
            .ok_or_else(|| invalid("the invitation is not complete"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invitation_is_read_whole_or_refused() {
        let addresses = vec!["a.example:7946".to_owned()];
        let invitation =
            Invitation { federation: 7, cluster: [1; 16], authority: [2; 32], secret: [3; 32], addresses };
        let text = invitation.to_string();
        let (first, second) = text.split_at(70);
        assert!(format!("\u{feff} {first}\r\n{second}\n").parse() == Ok(invitation));
        for length in 0..text.len() {
            assert!(text[..length].parse::<Invitation>().is_err(), "{length}");
        }
        assert!(
            "slipring1.abc".parse::<Invitation>().is_err_and(|error| error.message.contains("admits a node"))
        );
    }
}
