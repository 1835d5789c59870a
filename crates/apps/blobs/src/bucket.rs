//! A bucket of blobs, for clients. Each method checks the rights of its caller, with the name of the blob as the key.

use bytes::Bytes;
use slipring_catalog::{Answer, Attributes, Condition, Id, Info, Part, Request, Totals, Upload};
use slipring_model::{BucketId, Error, ErrorKind};
use slipring_node::accounts::{KeyUse, Right, WriteScope, check, check_add, sees};
use slipring_service::IntoBytes;

use crate::catalog::{Records, current_actor};
use crate::error::{BlobError, wrong_answer};
use crate::limits::{LIST_MAX, NAME_BYTES_MAX, PARTS_MAX};
use crate::reader::Blob;
use crate::write_access::within_scope;
use crate::writer::{Writer, check_attributes};

/// A bucket of blobs. A name is any 1 to 1,024 bytes, and never a path on a disk.
///
/// All methods fail with a [`BlobError`].
#[derive(Clone)]
pub struct BlobBucket(pub(crate) Records);

/// One page of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// The blobs that the caller may see, in the order of their names' bytes.
    pub blobs: Vec<(Bytes, Info)>,
    /// The beginning of the next page. `None` after the last one. A page may be short or empty although more follow.
    pub next: Option<Bytes>,
}

impl BlobBucket {
    /// The number of the bucket.
    #[must_use]
    #[doc(hidden)]
    pub fn id(&self) -> BucketId {
        self.0.bucket
    }

    /// Stores a blob that is in memory.
    pub async fn put(&self, name: impl IntoBytes, bytes: impl IntoBytes) -> Result<Info, BlobError> {
        let mut writer = self.writer(name)?;
        writer.write(bytes.into_bytes()).await?;
        writer.finish(Attributes::default(), Condition::None).await
    }

    /// Reads a whole blob into memory.
    pub async fn get(&self, name: impl IntoBytes) -> Result<Option<Bytes>, BlobError> {
        let Some(blob) = self.open(name).await? else { return Ok(None) };
        let (mut reader, mut all) = (blob.read(0..u64::MAX), Vec::new());
        while let Some(bytes) = reader.next().await? {
            all.extend_from_slice(&bytes);
        }
        Ok(Some(all.into()))
    }

    /// Begins an upload of any size.
    pub fn writer(&self, name: impl IntoBytes) -> Result<Writer, BlobError> {
        let (name, scope) = self.added(name)?;
        Ok(Writer::new(self.0.clone(), name, None, scope))
    }

    /// The present blob with a name.
    pub async fn open(&self, name: impl IntoBytes) -> Result<Option<Blob>, BlobError> {
        let name = self.checked(name.into_bytes(), Right::Read, KeyUse::READS)?;
        let Answer::Blob(found) = self.0.call(Request::Get { name }).await? else {
            return Err(wrong_answer().into());
        };
        Ok(found.map(|(info, body)| Blob::new(self.0.clone(), info, body)))
    }

    /// Deletes a blob if it meets a condition. Returns whether the name had one.
    pub async fn delete(&self, name: impl IntoBytes, condition: Condition) -> Result<bool, BlobError> {
        let request = Request::Delete { name: self.written(name)?, condition };
        Ok(self.0.change(current_actor(), request).await? != Answer::Info(None))
    }

    /// Up to `limit` blobs with a prefix, from the name `from` on. A page has at most 1,000.
    pub async fn list(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Listing, BlobError> {
        check(Right::List, Some(self.id()), &[], &[])?;
        // No name is longer, so the rest changes nothing.
        let cut = |text: &[u8]| Bytes::copy_from_slice(text.split_at(text.len().min(NAME_BYTES_MAX + 1)).0);
        let request =
            Request::List { prefix: cut(prefix), from: cut(from), limit: limit.min(LIST_MAX) as u32 };
        let Answer::Blobs(mut blobs, next) = self.0.call(request).await? else {
            return Err(wrong_answer().into());
        };
        blobs.retain(|(name, _)| sees(self.id(), name));
        let mut listing = Listing { blobs, next };
        // The beginning of the next page must not reveal a hidden name.
        while let Some(hidden) = listing.next.take_if(|name| !sees(self.id(), name)) {
            let request = Request::List { prefix: cut(prefix), from: hidden, limit: LIST_MAX as u32 };
            let Answer::Blobs(blobs, next) = self.0.call(request).await? else {
                return Err(wrong_answer().into());
            };
            listing.next =
                blobs.into_iter().map(|(name, _)| name).find(|name| sees(self.id(), name)).or(next);
        }
        Ok(listing)
    }

    /// Begins an upload in parts. It is abandoned after seven days without a new part.
    pub async fn begin_upload(&self, name: impl IntoBytes, attributes: Attributes) -> Result<Id, BlobError> {
        let (name, _) = self.added(name)?;
        check_attributes(&attributes)?;
        let id = Id(self.0.host.node.random());
        self.0.call(Request::BeginUpload { id, name, attributes }).await.map(|_| id)
    }

    /// Begins to write the part with a number from 1 to 10,000. It replaces an earlier one with that number.
    pub async fn part_writer(
        &self,
        name: impl IntoBytes,
        upload: Id,
        number: u32,
    ) -> Result<Writer, BlobError> {
        if !(1..=PARTS_MAX).contains(&number) {
            return Err(
                Error::new(ErrorKind::Invalid, format!("a part has a number from 1 to {PARTS_MAX}")).into()
            );
        }
        let (name, scope) = self.added(name)?;
        self.parts(name.clone(), upload, 0, 0).await?;
        Ok(Writer::new(self.0.clone(), name, Some((upload, number)), scope))
    }

    /// An upload, and up to `limit` of its parts from the number `from` on. Only an empty page is the last one.
    pub async fn parts(
        &self,
        name: impl IntoBytes,
        upload: Id,
        from: u32,
        limit: usize,
    ) -> Result<(Upload, Vec<Part>), BlobError> {
        let (name, _) = self.added(name)?;
        let request = Request::Parts { upload, name, from, limit: limit.min(LIST_MAX) as u32 };
        let Answer::Parts(upload, parts) = self.0.call(request).await? else {
            return Err(wrong_answer().into());
        };
        Ok((upload, parts))
    }

    /// Some open uploads, in the order of their ids, and the id at which the next page begins.
    pub async fn uploads(&self, from: Id) -> Result<(Vec<Upload>, Option<Id>), BlobError> {
        check(Right::List, Some(self.id()), &[], &[])?;
        let Answer::Uploads(mut uploads) =
            self.0.call(Request::Uploads { from, limit: LIST_MAX as u32 }).await?
        else {
            return Err(wrong_answer().into());
        };
        let next = uploads.last().and_then(|last| u128::from_be_bytes(last.id.0).checked_add(1));
        uploads.retain(|upload| sees(self.id(), &upload.name));
        Ok((uploads, next.map(|next| Id(next.to_be_bytes()))))
    }

    /// Ends an upload with a blob of some parts, each with its number and its entity tag, in rising order. The blob gets only these
    /// attributes.
    pub async fn complete(
        &self,
        (name, upload): (impl IntoBytes, Id),
        parts: Vec<(u32, String)>,
        attributes: Attributes,
        condition: Condition,
    ) -> Result<Info, BlobError> {
        let (name, scope) = self.added(name)?;
        check_attributes(&attributes)?;
        let write = |condition| {
            self.0.change(current_actor(), Request::Complete { upload, name, parts, attributes, condition })
        };
        let Answer::Info(Some(info)) = within_scope(scope, condition, write).await? else {
            return Err(wrong_answer().into());
        };
        Ok(info)
    }

    /// Ends an upload without a blob.
    pub async fn abort(&self, name: impl IntoBytes, upload: Id) -> Result<(), BlobError> {
        let (name, _) = self.added(name)?;
        self.0.call(Request::Abort { upload, name }).await.map(drop)
    }

    pub(crate) async fn totals(&self) -> Result<Totals, Error> {
        let Answer::State { totals, .. } = self.0.ask(Request::Poll).await? else {
            return Err(wrong_answer());
        };
        Ok(totals)
    }

    /// Checks the name of an upload, which an add-only caller may make too.
    fn added(&self, name: impl IntoBytes) -> Result<(Bytes, WriteScope), BlobError> {
        let name = name.into_bytes();
        check_name(&name)?;
        let scope = check_add(Some(self.id()), &[(&name, KeyUse::WRITES)])?;
        Ok((name, scope))
    }

    pub(crate) fn written(&self, name: impl IntoBytes) -> Result<Bytes, BlobError> {
        self.checked(name.into_bytes(), Right::Write, KeyUse::WRITES)
    }

    fn checked(&self, name: Bytes, right: Right, used: KeyUse) -> Result<Bytes, BlobError> {
        check_name(&name)?;
        check(right, Some(self.id()), &[(&name, used)], &[])?;
        Ok(name)
    }
}

fn check_name(name: &[u8]) -> Result<(), BlobError> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) { Ok(()) } else { Err(BlobError::Name) }
}

impl std::fmt::Debug for BlobBucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BlobBucket").finish_non_exhaustive()
    }
}
