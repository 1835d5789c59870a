//! The settings of a bucket and the tags of its blobs.

use bytes::Bytes;
use slipring_catalog::{Answer, BucketSettings, Lifecycle, Request, Tags};
use slipring_node::accounts::{Right, check};
use slipring_service::IntoBytes;

use crate::bucket::BlobBucket;
use crate::catalog::current_actor;
use crate::error::{BlobError, wrong_answer};
use crate::limits::ATTRIBUTES_BYTES_MAX;
use crate::writer::oversized_attributes;

#[doc(hidden)]
impl BlobBucket {
    /// All settings of the bucket. This checks no right, because settings decide what a caller without rights may do.
    pub async fn settings(&self) -> Result<BucketSettings, BlobError> {
        self.settings_with("").await
    }

    /// One of the [`settings`](Self::settings).
    pub async fn setting(&self, name: &str) -> Result<Option<Bytes>, BlobError> {
        Ok(self.settings_with(name).await?.remove(name))
    }

    /// The lifecycle rules among the [`settings`](Self::settings).
    pub async fn lifecycle(&self) -> Result<Lifecycle, BlobError> {
        Ok(Lifecycle::decode(self.setting(Lifecycle::SETTING).await?.as_deref())?)
    }

    /// Changes some settings in one step. An empty value removes its setting. It needs the right to change the cluster.
    pub async fn configure(&self, changes: BucketSettings) -> Result<(), BlobError> {
        check(Right::Manage, Some(self.id()), &[], &[])?;
        if changes.is_empty() {
            return Ok(());
        }
        self.0.call(Request::Configure(changes)).await.map(drop)
    }

    /// Replaces the tags of a blob. It needs the right to delete the blob, because a tag can make it expire.
    pub async fn set_tags(&self, name: impl IntoBytes, tags: Tags) -> Result<(), BlobError> {
        let name = self.written(name)?;
        match self
            .0
            .change(current_actor(), Request::Tag { name, tags, bytes_max: ATTRIBUTES_BYTES_MAX as u32 })
            .await
        {
            Err(BlobError::TooLarge) => Err(oversized_attributes().into()),
            outcome => outcome.map(drop),
        }
    }

    async fn settings_with(&self, prefix: &str) -> Result<BucketSettings, BlobError> {
        match self.0.call(Request::Settings { prefix: prefix.to_owned() }).await? {
            Answer::Settings(settings) => Ok(settings),
            _ => Err(wrong_answer().into()),
        }
    }
}
