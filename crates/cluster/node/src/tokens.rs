//! Tokens that admit new nodes, and the replacement of the cluster's authority.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use slipring_accounts::{Right, check};
use slipring_bootstrap::new_authority;
use slipring_model::{AuthorityId, Error, ErrorKind, TokenId};
use slipring_ring::{Command, NodeState, TokenEntry, Trust, TrustChange};
use slipring_security::{IssuedCertificate, Secret, Token};

use crate::node::Node;

/// A token, for operators. It does not contain the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TokenStatus {
    /// Its id.
    pub id: TokenId,
    /// The number of nodes that it can still admit. `None` for any number.
    pub uses_left: Option<u32>,
    /// The seconds until it expires. `None` if it does not, 0 if it has.
    pub expires_in_s: Option<u64>,
    /// Whether the nodes join as spares.
    pub is_spare: bool,
}

/// The authority of the cluster, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AuthorityStatus {
    /// The authority that signs certificates.
    pub signer: AuthorityId,
    /// Whether the authority is being replaced.
    pub is_changing: bool,
    /// The certificate with which clients check ports that have `--tls auto`, in the PEM format.
    pub certificate: Option<String>,
}

impl Node {
    /// Creates a token that admits `uses` nodes within `life`.
    ///
    /// # Errors
    /// Those of [`Node::propose`], and `Unavailable` if the cluster has no authority yet.
    pub async fn create_token(&self, uses: u32, life: Duration, is_spare: bool) -> Result<Token, Error> {
        check(Right::Govern, None, &[], &[])?;
        let (layout, now_s) = (self.layout(), self.now_s());
        let signer = layout.trust().ok_or_else(no_authority)?.signer.id;
        let secret = Secret(self.running.local.peering.own.entropy.bytes());
        let token = Token { secret, cluster: Some((layout.cluster(), signer)) };
        let expires_s = Some(now_s.saturating_add(life.as_secs()));
        let entry = TokenEntry { hash: token.secret.hash(), uses_left: Some(uses), expires_s, is_spare };
        self.propose(Command::Trust(TrustChange::AddToken { id: token.id(), entry, now_s })).await?;
        Ok(token)
    }

    /// The tokens of the cluster.
    #[must_use]
    pub fn tokens(&self) -> Vec<TokenStatus> {
        let (layout, now_s) = (self.layout(), self.now_s());
        let tokens = layout.trust().into_iter().flat_map(|trust| &trust.tokens);
        let status = |(id, entry): (&TokenId, &TokenEntry)| TokenStatus {
            id: *id,
            uses_left: entry.uses_left,
            expires_in_s: entry.expires_s.map(|end| end.saturating_sub(now_s)),
            is_spare: entry.is_spare,
        };
        tokens.map(status).collect()
    }

    /// Revokes a token. Does nothing if there is no such token.
    ///
    /// # Errors
    /// Those of [`Node::propose`].
    pub async fn revoke_token(&self, id: TokenId) -> Result<(), Error> {
        self.propose(Command::Trust(TrustChange::RevokeToken(id))).await.map(drop)
    }

    /// Begins to replace the authority of the cluster and the key of its datagrams. Revokes all tokens.
    ///
    /// # Errors
    /// Those of [`Node::propose`], `Unavailable` if the cluster has no authority yet, and `Conflict` while a lost node is still
    /// in the layout.
    pub async fn replace_authority(&self) -> Result<(), Error> {
        check(Right::Govern, None, &[], &[])?;
        let layout = self.layout();
        let lost = layout.nodes().iter().find(|(_, entry)| entry.role.state == NodeState::Lost);
        if let Some((node, _)) = lost {
            let message = format!(
                "the lost node {} would still receive the new authority: wait until `slipring status` no longer lists it",
                node.short()
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        let next = new_authority(&self.running.local.peering).ok_or_else(no_authority)?;
        self.propose(Command::Trust(TrustChange::Prepare(next))).await.map(drop)
    }

    /// The authority of the cluster.
    ///
    /// # Errors
    /// `Unavailable`: the cluster has no authority yet.
    pub fn authority(&self) -> Result<AuthorityStatus, Error> {
        let layout = self.layout();
        let Trust { signer, next, former, .. } = layout.trust().ok_or_else(no_authority)?;
        let is_changing = next.is_some() || former.is_some();
        let certificate = self.client_certificate(Vec::new()).authority();
        Ok(AuthorityStatus { signer: signer.id, is_changing, certificate })
    }

    /// A certificate for the client ports of this node, under these host names and IP addresses. The cluster issues and renews
    /// it.
    #[must_use]
    pub fn client_certificate(&self, names: Vec<String>) -> IssuedCertificate {
        let credentials = &self.running.local.peering.own.trust.credentials;
        IssuedCertificate::new(Arc::clone(credentials), names)
    }

    fn now_s(&self) -> u64 {
        self.running.local.peering.time.wall_ms() / 1_000
    }
}

fn no_authority() -> Error {
    Error::unavailable("the cluster has no authority yet: all members must run this release; try again")
}
