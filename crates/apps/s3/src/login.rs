//! The caller for whom a request runs.
//!
//! - A signed request or form runs for the user of its access key.
//! - One without a signature runs for the user `default`, if that needs no password, and if no foreign page can have sent it.
//! - If neither may do it, the policy of the bucket may allow a read for everyone.
//!
//! A CORS rule grants no permission. It only lets a browser send a request, and show the response to its page.

use http::request::Parts;
use slipring_blobs::BlobBucket;
use slipring_http::{Client, Foreign};
use slipring_node::accounts::{Caller, KeyError, KeyUse, Right, check, with_caller_now};
use slipring_node::{Internals, Node};

use crate::error::{Code, Result};
use crate::form_data::Fields;
use crate::operation::Operation;
use crate::settings;
use crate::signature::{ChunkSigner, FormSignature, Signature};
use crate::target::Target;

pub(crate) struct Login<'r> {
    pub(crate) node: &'r Node,
    pub(crate) client: &'r Client,
    pub(crate) target: &'r Target,
    /// The bucket of the target, if it exists.
    pub(crate) bucket: Option<&'r BlobBucket>,
}

impl Login<'_> {
    /// The caller who has signed the request, and the checker of the chunks in its body.
    pub(crate) fn by_signature(&self, head: &mut Parts) -> Result<(Option<Caller>, Option<ChunkSigner>)> {
        let Some(signature) = Signature::read(head, self.target, self.node.wall_ms() / 1_000)? else {
            return Ok((None, None));
        };
        let mut proof = None;
        let caller = self.by_key(signature.key_id(), |secret| {
            proof = signature.check(secret, head, self.target);
            proof.is_some()
        })?;
        Ok((Some(caller), proof.and_then(|proof| proof.chunks)))
    }

    /// The caller who has signed the policy of a form.
    pub(crate) fn by_form(&self, fields: &Fields) -> Result<Option<Caller>> {
        let Some(signature) = FormSignature::read(fields)? else { return Ok(None) };
        self.by_key(signature.key_id, |secret| signature.is_valid(secret)).map(Some)
    }

    pub(crate) async fn caller(&self, signed: Option<Caller>, operation: Operation) -> Result<Caller> {
        use Operation as O;
        let own = signed.map_or_else(|| self.anonymous(), Ok);
        let Some(bucket) = self.bucket else { return own };
        let key = [(self.target.key.as_bytes(), KeyUse::READS)];
        let (right, keys) = match operation {
            O::GetObject | O::HeadObject => (Right::Read, key.as_slice()),
            O::ListObjects | O::ListObjectsV2 | O::HeadBucket | O::GetBucketLocation => {
                (Right::List, [].as_slice())
            }
            _ => return own,
        };
        let has_right =
            |caller| with_caller_now(caller, || check(right, Some(bucket.id()), keys, &[]).is_ok());
        if own.as_ref().is_ok_and(has_right) {
            return own;
        }
        let access = settings::public_access(bucket, &self.target.bucket).await?.unwrap_or_default();
        let is_public = match operation {
            O::GetObject | O::HeadObject => access.allows_reading(&self.target.key),
            O::GetBucketLocation => access.allows_location,
            _ => access.allows_listing,
        };
        if is_public { Ok(Caller::public(&self.client.address.to_string())) } else { own }
    }

    fn anonymous(&self) -> Result<Caller> {
        let Some(caller) = Internals::of(self.node).accounts().anonymous(&self.client.address.to_string())
        else {
            return Err(Code::AccessDenied
                .because("this node needs a signed request; `slipring user key` creates a key"));
        };
        let reason = match self.client.suspicion {
            None => return Ok(caller),
            Some(Foreign::Page) => {
                "the request comes from a web page of another origin; sign it, or let a policy of the bucket allow the read"
            }
            Some(foreign) => foreign.message(),
        };
        Err(Code::AccessDenied.because(reason))
    }

    fn by_key(&self, key_id: &str, is_signed_with: impl FnOnce(&str) -> bool) -> Result<Caller> {
        let node = self.node;
        let has_secret = |seed: &str| {
            Internals::of(node).access_key_secret(seed).is_some_and(|secret| is_signed_with(&secret))
        };
        match Internals::of(node).accounts().accept_access_key(key_id, node.wall_ms(), &self.client.address.to_string(), has_secret) {
            Ok(caller) => Ok(caller),
            Err(KeyError::Unknown) => Err(Code::InvalidAccessKeyId
                .because("the access key is unknown or has ended, or its user is disabled; `slipring user key` creates one")),
            Err(KeyError::Unproven) => Err(Code::SignatureDoesNotMatch
                .because("the signature is wrong; check the secret of the key, and that no proxy changes the host or the path")),
        }
    }
}
