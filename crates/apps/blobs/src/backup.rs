//! Blobs in backups. A backup has their bytes and not their shards, so a restore places them in a cluster of any size.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_catalog::{Actor, Catalog, Condition, Id};
use slipring_model::{Error, ErrorKind};
use slipring_service::Service;

use crate::bucket::BlobBucket;
use crate::catalog::Records;
use crate::error::BlobError;
use crate::host::BlobHost;
use crate::limits::LIST_MAX;
use crate::message::{Question, encode};
use crate::reader::Blob;
use crate::snapshot::{self, Snapshots};
use crate::step::{STEP_BYTES, Step};
use crate::writer::Writer;

/// The service of the buckets of blobs.
pub const SERVICE: &str = Catalog::NAME;
/// The uploads that wait for their next step. Those of interrupted restores make room for new ones.
const UPLOADS_MAX: usize = 4;

/// The question to the application for a step.
#[must_use]
pub fn question(step: Step) -> Bytes {
    encode(&Question::Backup(step))
}

/// The backups and restores that use this node.
#[derive(Default)]
pub(crate) struct Backups {
    /// The uploads of restores, each with the time of its last step.
    uploads: Mutex<BTreeMap<Id, (u64, Writer)>>,
    snapshots: Snapshots,
}

impl Backups {
    pub(crate) async fn take(
        &self,
        host: &Arc<BlobHost>,
        step: Step,
        data: Bytes,
    ) -> Result<Bytes, BlobError> {
        let open = |bucket| BlobBucket(Records { host: Arc::clone(host), bucket });
        Ok(match step {
            Step::List(bucket, from) => {
                let listing = open(bucket).list(&[], &from, LIST_MAX).await?;
                encode(&(listing.blobs, listing.next))
            }
            Step::Describe(bucket, name) => describe(open(bucket).open(name).await?),
            Step::Pin(bucket, id) => {
                snapshot::begin(&open(bucket).0, id).await?;
                encode(&true)
            }
            Step::ListAt(bucket, id, from) => {
                let listing = self.snapshots.list(&open(bucket).0, id, from).await?;
                encode(&(listing.blobs, listing.next))
            }
            Step::DescribeAt(bucket, id, name) => {
                describe(self.snapshots.open(&open(bucket).0, id, name).await?)
            }
            Step::ReadAt(bucket, id, name, offset) => {
                read(host, self.snapshots.open(&open(bucket).0, id, name).await?, offset).await?
            }
            Step::Unpin(bucket, id) => encode(&snapshot::end(&open(bucket).0, id).await?),
            Step::Settings(bucket) => encode(&open(bucket).settings().await?),
            Step::Configure(bucket, settings) => encode(&open(bucket).configure(settings).await?),
            Step::Write { blob: (bucket, name), upload, offset, ends_extent, end } => {
                let waiting = self.uploads.lock().remove(&upload).map(|(_, writer)| writer);
                let writer = if offset == 0 { Some(open(bucket).writer(name)?) } else { waiting };
                let Some(mut writer) = writer.filter(|writer| writer.bytes() == offset) else {
                    return Ok(encode(&false));
                };
                writer.actor = Actor::Restore;
                writer.write(data).await?;
                if ends_extent {
                    writer.end_extent().await?;
                }
                match end {
                    Some((root, _)) if writer.root() != root => {
                        return Err(Error::new(
                            ErrorKind::Invalid,
                            "the bytes of a blob in the backup do not match its root",
                        )
                        .into());
                    }
                    Some((_, attributes)) => drop(writer.finish(attributes, Condition::None).await?),
                    None => self.keep(upload, (host.node.wall_ms(), writer)),
                }
                encode(&true)
            }
        })
    }

    fn keep(&self, upload: Id, waiting: (u64, Writer)) {
        let mut uploads = self.uploads.lock();
        let oldest = uploads.iter().min_by_key(|(_, (at_ms, _))| *at_ms).map(|(id, _)| *id);
        oldest.filter(|_| uploads.len() >= UPLOADS_MAX).and_then(|id| uploads.remove(&id));
        uploads.insert(upload, waiting);
    }
}

fn describe(blob: Option<Blob>) -> Bytes {
    let sizes = |blob: &Blob| blob.extents().iter().map(|extent| extent.bytes).collect::<Vec<_>>();
    encode(&blob.map(|blob| (sizes(&blob), blob.info)))
}

async fn read(host: &BlobHost, blob: Option<Blob>, offset: u64) -> Result<Bytes, BlobError> {
    let Some(blob) = blob else { return Ok(encode(&None::<Bytes>)) };
    let mut reader = blob.read(offset..offset.saturating_add(STEP_BYTES));
    let mut all = Vec::new();
    while let Some(bytes) = reader.next().await? {
        host.node.in_background(false, || all.extend_from_slice(&bytes)).await;
    }
    Ok(encode(&Some(Bytes::from(all))))
}
