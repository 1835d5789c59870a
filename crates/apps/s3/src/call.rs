//! A request after its login, with all that an operation needs.

use std::sync::Arc;

use http::HeaderMap;
use slipring_blobs::{BlobBucket, BlobError, Blobs, Condition};
use slipring_model::BucketId;
use slipring_node::accounts::{Caller, Right, check, check_add};
use slipring_node::{Internals, Node, Seat};

use crate::conditions::{self, unquoted};
use crate::error::{Code, Error, Result};
use crate::payload::{Claims, Payload};
use crate::request_body::RequestBody;
use crate::signature::ChunkSigner;
use crate::target::Target;
use crate::text::header;
use crate::xml::Element;

/// The largest XML of a request. The completion of 10,000 parts with their checksums has under 2 MB.
const XML_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The largest document with tags, CORS rules or a policy.
pub(crate) const SETTING_BYTES_MAX: usize = 64 * 1024;
/// The elements of a document count as this many times its bytes.
const XML_MEMORY_FACTOR: usize = 4;

pub(crate) struct Call<'b> {
    pub(crate) blobs: Arc<Blobs>,
    pub(crate) access: Access,
    pub(crate) target: Target,
    pub(crate) headers: HeaderMap,
    pub(crate) body: &'b mut RequestBody,
    pub(crate) signer: Option<ChunkSigner>,
    pub(crate) is_tls: bool,
}

/// The login of a request. A transfer may last longer than its key or its user.
pub(crate) struct Access {
    pub(crate) node: Node,
    pub(crate) caller: Caller,
    /// The revision of the users at the last check.
    pub(crate) revision: u64,
    /// Counts the request for its user until the response is sent.
    pub(crate) seat: Option<Seat>,
}

impl Access {
    /// Fails if the key or the user has ended since the login, or has other permissions.
    pub(crate) fn check(&mut self) -> Result<()> {
        let accounts = Internals::of(&self.node).accounts();
        if std::mem::replace(&mut self.revision, accounts.revision()) == self.revision {
            return Ok(());
        }
        match accounts.renew(&self.caller, self.node.wall_ms()).filter(|now| now.may_as(&self.caller)) {
            Some(_) => Ok(()),
            None => Err(Code::AccessDenied
                .because("the key or its user has changed during the request; nothing was changed")),
        }
    }
}

impl Call<'_> {
    pub(crate) fn bucket(&self) -> Result<BlobBucket> {
        self.bucket_named(&self.target.bucket)
    }

    pub(crate) fn bucket_named(&self, name: &str) -> Result<BlobBucket> {
        self.blobs.bucket(name).ok_or_else(no_bucket)
    }

    pub(crate) fn key(&self) -> String {
        self.target.key.clone()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        header(&self.headers, name)
    }

    /// The URL of the object. A page would resolve a mere path against its own origin.
    pub(crate) fn url(&self) -> String {
        let is_secure = self.is_tls || self.header("x-forwarded-proto") == Some("https");
        let scheme = if is_secure { "https" } else { "http" };
        match self.header("host") {
            Some(host) => format!("{scheme}://{host}{}", self.target.path()),
            None => self.target.path(),
        }
    }

    /// Checks that the caller has any right in the bucket, and returns the bucket.
    pub(crate) fn usable_bucket(&self) -> Result<BlobBucket> {
        let bucket = self.bucket()?;
        check_use(bucket.id()).map(|()| bucket)
    }

    /// The condition of a write or a deletion.
    pub(crate) fn condition(&self) -> Result<Condition> {
        match (self.header("if-match"), self.header("if-none-match")) {
            (None, None) => Ok(Condition::None),
            (None, Some(tag)) if unquoted(tag) == "*" => Ok(Condition::Absent),
            (Some(tag), None) if !tag.contains(',') => Ok(Condition::Etag(unquoted(tag).to_owned())),
            _ => Err(Error::lacking(
                "conditions of writes other than `If-None-Match: *` or `If-Match` with one ETag",
            )),
        }
    }

    /// Receives the body as a document, and gives it to `read`.
    pub(crate) async fn xml<T>(&mut self, root: &str, read: impl FnOnce(&Element) -> Result<T>) -> Result<T> {
        self.document(XML_BYTES_MAX, |bytes| read(&Element::read(bytes, root)?)).await
    }

    /// Receives the whole body, and gives it to `read`.
    pub(crate) async fn document<T>(
        &mut self,
        bytes_max: usize,
        read: impl FnOnce(&[u8]) -> Result<T>,
    ) -> Result<T> {
        let too_large = || {
            Code::MaxMessageLengthExceeded.because(format!("the document has more than {bytes_max} bytes"))
        };
        let claims = Claims::read(&self.headers)?;
        if claims.size.is_some_and(|size| size > bytes_max as u64) {
            return Err(too_large());
        }
        let memory =
            self.access.seat.as_ref().map_or(Internals::of(&self.access.node).client_memory(), Seat::memory);
        let (mut payload, mut bytes, mut held) =
            (Payload::new(self.body, claims, self.signer.take())?, Vec::new(), memory.held());
        while let Some(data) = payload.next().await? {
            if bytes.len() + data.len() > bytes_max {
                return Err(too_large());
            }
            if !held.try_set(XML_MEMORY_FACTOR * (bytes.len() + data.len())) {
                return Err(held.refusal().into());
            }
            bytes.extend_from_slice(&data);
        }
        payload.finish()?;
        self.access.check()?;
        read(&bytes)
    }
}

/// Checks that the caller has any right in a bucket.
pub(crate) fn check_use(bucket: BucketId) -> Result<()> {
    let may = |right| check(right, Some(bucket), &[], &[]);
    let may_add = || check_add(Some(bucket), &[]).map(drop);
    Ok(may(Right::Read).or_else(|_| may_add()).or_else(|_| may(Right::List))?)
}

pub(crate) fn no_bucket() -> Error {
    Code::NoSuchBucket.because("there is no bucket of blobs with this name")
}

pub(crate) fn no_key() -> Error {
    Code::NoSuchKey.because("there is no object with this key")
}

impl From<BlobError> for Error {
    fn from(error: BlobError) -> Self {
        let code = match error {
            BlobError::Condition => return conditions::failed(),
            BlobError::NoBlob => return no_key(),
            BlobError::NoUpload => Code::NoSuchUpload,
            BlobError::Part(_) => Code::InvalidPart,
            BlobError::Name => Code::InvalidArgument,
            BlobError::TooLarge => Code::EntityTooLarge,
            BlobError::NotEmpty => Code::BucketNotEmpty,
            other => return slipring_model::Error::from(other).into(),
        };
        code.because(error.to_string())
    }
}
