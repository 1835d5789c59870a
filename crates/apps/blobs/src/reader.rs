//! An open blob, and the reading of its bytes.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use slipring_catalog::erasure::{Content, Hash, PIECE_BYTES};
use slipring_catalog::{Body, ExtentId, Info};
use slipring_model::{Error, ErrorKind};
use slipring_node::{Held, Internals};
use slipring_tasks::Boxed;

use crate::catalog::Records;
use crate::error::BlobError;
use crate::fetcher::Fetcher;
use crate::limits::BATCH_STRIPES;
use crate::pins::Pin;

/// One batch of six shards.
const MEMORY_BYTES: u64 = (6 * BATCH_STRIPES * PIECE_BYTES) as u64;

/// One version of a blob. After it is replaced or deleted, it stays readable until this handle and its readers are dropped.
#[derive(Clone)]
pub struct Blob {
    /// Its size, root, time and attributes.
    pub info: Info,
    records: Records,
    body: Body,
    pin: Option<Arc<Pin>>,
}

/// The bytes of a range, in order.
pub struct Reader {
    records: Records,
    /// The extents that are left, each with its part of the range.
    extents: VecDeque<(ExtentId, Content, Range<u64>)>,
    fetcher: Option<Fetcher>,
    ready: VecDeque<Bytes>,
    memory: Held,
    _pin: Option<Arc<Pin>>,
}

/// A chunk with its proof, for [`Content::proves`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The hashes of all chunks of its extent.
    pub hashes: Bytes,
    /// The chunk.
    pub chunk: Bytes,
}

impl Blob {
    pub(crate) fn new(records: Records, info: Info, body: Body) -> Self {
        let first = if let Body::Streams(streams) = &body { streams.first() } else { None };
        let pin = first.map(|written| Arc::new(records.host.pins.pin(records.bucket, written.stream)));
        Self { info, records, body, pin }
    }

    /// Begins to read a range. Its part beyond the end of the blob is left out.
    #[must_use]
    pub fn read(&self, range: Range<u64>) -> Reader {
        let (mut start, mut ready) = (0, VecDeque::new());
        let mut within = |bytes: u64| {
            let clamp = |offset: u64| offset.saturating_sub(start).min(bytes);
            let part = clamp(range.start)..clamp(range.end);
            start += bytes;
            (!part.is_empty()).then_some(part)
        };
        if let Body::Inline(bytes) = &self.body {
            ready.extend(
                within(bytes.len() as u64).map(|part| bytes.slice(part.start as usize..part.end as usize)),
            );
        }
        let extents =
            self.stored().filter_map(|(id, content)| Some((id, content, within(content.bytes)?))).collect();
        let memory = Internals::of(&self.records.host.node).client_memory().held();
        Reader {
            records: self.records.clone(),
            extents,
            fetcher: None,
            ready,
            memory,
            _pin: self.pin.clone(),
        }
    }

    fn stored(&self) -> impl Iterator<Item = (ExtentId, Content)> {
        let streams = if let Body::Streams(streams) = &self.body { streams.as_slice() } else { &[] };
        streams.iter().flat_map(|written| {
            (0..)
                .zip(&written.extents)
                .map(|(index, content)| (ExtentId { stream: written.stream, index }, *content))
        })
    }
}

/// For backups and audits.
#[doc(hidden)]
impl Blob {
    /// The content of each extent. [`Hash::root`] of them is the root of the blob.
    #[must_use]
    pub fn extents(&self) -> Vec<Content> {
        self.body.extents()
    }

    /// A chunk of an extent, both by their numbers.
    ///
    /// # Errors
    /// `Invalid`: the blob has no such chunk. Others are those of [`Reader::next`].
    pub async fn sample(&self, extent: usize, chunk: usize) -> Result<Sample, BlobError> {
        let none = || Error::new(ErrorKind::Invalid, "the blob has no such chunk");
        self.extents().get(extent).filter(|content| chunk < content.chunks()).ok_or_else(none)?;
        if let Body::Inline(bytes) = &self.body {
            return Ok(Sample { hashes: Hash::of(bytes).0.to_vec().into(), chunk: bytes.clone() });
        }
        let (id, _) = self.stored().nth(extent).ok_or_else(none)?;
        let (mut chunks, table) = Fetcher::open(&self.records, id).await?.chunks(chunk..chunk + 1).await?;
        Ok(Sample { hashes: table.of_chunks(), chunk: chunks.pop().ok_or_else(none)? })
    }
}

impl Reader {
    /// The next bytes, at most 64 KiB. `None` at the end.
    ///
    /// # Errors
    /// - `Unavailable`: too many nodes are down.
    /// - `Corrupt`: too many shards are lost.
    /// - `Conflict`: the blob was replaced or deleted, and this node could not pin it in time.
    pub async fn next(&mut self) -> Result<Option<Bytes>, BlobError> {
        if self.ready.is_empty() {
            self.fetch().await?;
        }
        let next = self.ready.pop_front();
        self.records.host.metrics.read_bytes.inc_by(next.as_ref().map_or(0, |bytes| bytes.len() as u64));
        Ok(next)
    }

    fn fetch(&mut self) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move {
            let Some((id, content, range)) = self.extents.front_mut() else { return Ok(()) };
            let node = &self.records.host.node;
            Internals::of(node).note_serving();
            // A read that has begun keeps its memory, so that it does not fail halfway.
            if self.fetcher.is_none()
                && !self.memory.try_set(MEMORY_BYTES.min(range.end - range.start) as usize)
            {
                return Err(Internals::of(node).client_memory().refusal());
            }
            let fetcher = match &mut self.fetcher {
                Some(fetcher) if fetcher.id == *id => fetcher,
                other => other.insert(Fetcher::open(&self.records, *id).await?),
            };
            let (start, end) = (range.start as usize, range.end as usize);
            let (chunks, table) = fetcher.chunks(start / PIECE_BYTES..end.div_ceil(PIECE_BYTES)).await?;
            if table.content() != *content {
                return Err(Error::new(
                    ErrorKind::Corrupt,
                    "an extent does not belong to its blob; please report this bug",
                ));
            }
            for chunk in chunks {
                let from = range.start as usize % PIECE_BYTES;
                let part = chunk.slice(from..chunk.len().min(from + (range.end - range.start) as usize));
                range.start += part.len() as u64;
                self.ready.push_back(part);
            }
            if range.start == range.end {
                self.extents.pop_front();
            }
            Ok(())
        })
    }
}

impl std::fmt::Debug for Blob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Blob").field("info", &self.info).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reader").finish_non_exhaustive()
    }
}
