//! This node as a holder of shards.
//!
//! Invariant: the layout knows that this node keeps files before the first one is written, and until the last one is gone. So a node
//! that leaves takes no shard with it.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_erasure::PIECE_BYTES;
use slipring_model::{Error, ErrorKind, Mutant};
use slipring_node::Node;
use slipring_ring::NodeState;
use slipring_tasks::block_in_place;
use tokio::sync::{RwLock, Semaphore};

use crate::files::{FileId, ShardFiles};
use crate::limits::{BATCH_STRIPES, PATIENCE};
use crate::metrics::Incident;

/// The most threads that wait for the disk. A hung disk holds no more.
const ACCESSES_MAX: usize = 16;

pub(crate) struct Holder {
    node: Node,
    files: Arc<dyn ShardFiles>,
    accesses: Semaphore,
    /// Shared while a file is created. Exclusive while the layout learns whether this node has files.
    gate: RwLock<()>,
    /// By group. A list of a group corrects its entry.
    usage: Mutex<[Usage; 256]>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

impl Holder {
    pub(crate) fn new(node: Node, files: Arc<dyn ShardFiles>) -> Self {
        let (accesses, usage) = (Semaphore::new(ACCESSES_MAX), Mutex::new([Usage::default(); 256]));
        Self { node, files, accesses, gate: RwLock::new(()), usage }
    }

    /// The incarnation for the writes of a new shard, or the reason against one.
    pub(crate) async fn accepts(&self, bytes: u64) -> Result<Result<u64, Error>, Error> {
        let room = self.access(|files| Ok(self.check_room(files, bytes))).await?;
        Ok(self.check_active().and(room).map(|()| self.node.incarnation()))
    }

    pub(crate) async fn write(
        &self,
        (file, offset): (FileId, u64),
        bytes: &[u8],
        is_last: bool,
    ) -> Result<(), Error> {
        let _creating = if offset == 0 { Some(self.enter().await?) } else { None };
        let written = self.access(|files| {
            if let Err(full) = self.check_room(files, bytes.len() as u64) {
                return Ok(Err(full));
            }
            let is_synced = is_last && !Mutant::AckShardBeforeSync.is_planted();
            let written = files
                .write(file, offset, bytes)
                .and_then(|()| if is_synced { files.sync(file) } else { Ok(()) });
            // After a failed sync, the next one may succeed without the data.
            written.inspect_err(|_| drop(files.remove(file))).map(Ok)
        });
        written.await??;
        if is_last {
            let bytes = offset + bytes.len() as u64;
            self.count(file.group(), |usage| Usage { files: usage.files + 1, bytes: usage.bytes + bytes });
        }
        Ok(())
    }

    pub(crate) async fn read(&self, file: FileId, place: Range<u64>) -> Result<Bytes, Error> {
        let bytes = place.end.saturating_sub(place.start).min((BATCH_STRIPES * PIECE_BYTES) as u64);
        self.access(|files| files.read(file, place.start, bytes as usize)).await
    }

    pub(crate) async fn sizes(&self, ids: &[FileId]) -> Result<Vec<Option<u64>>, Error> {
        self.access(|files| ids.iter().map(|file| unless_missing(files.size(*file))).collect()).await
    }

    /// The caller must know from a linearizable read that no record names these files.
    pub(crate) async fn remove(&self, ids: &[FileId]) -> Result<u64, Error> {
        let remove = |files: &dyn ShardFiles, file: FileId| {
            let Some(bytes) = unless_missing(files.size(file))? else { return Ok(0) };
            unless_missing(files.remove(file))?;
            let less = |usage: Usage| Usage {
                files: usage.files.saturating_sub(1),
                bytes: usage.bytes.saturating_sub(bytes),
            };
            self.count(file.group(), less);
            Ok(1)
        };
        self.access(|files| ids.iter().map(|file| remove(files, *file)).sum()).await
    }

    pub(crate) async fn list(&self, group: u8) -> Result<Vec<(FileId, u64)>, Error> {
        let mut listed = self.access(|files| files.list(group)).await?;
        listed.sort_unstable();
        self.count(group, |_| Usage {
            files: listed.len() as u64,
            bytes: listed.iter().map(|file| file.1).sum(),
        });
        Ok(listed)
    }

    pub(crate) fn usage(&self) -> Usage {
        let add = |sum: Usage, group: &Usage| Usage {
            files: sum.files + group.files,
            bytes: sum.bytes + group.bytes,
        };
        self.usage.lock().iter().fold(Usage::default(), add)
    }

    /// Tells the layout if this node has files, or has none and takes no more.
    pub(crate) async fn report_files(&self) -> Result<(), Error> {
        let (has_files, is_known) = (self.usage().files > 0, self.node.layout().keeps_files(self.node.id()));
        if has_files == is_known || !has_files && self.check_active().is_ok() {
            return Ok(());
        }
        let _alone = self.gate.write().await;
        for group in 0..=u8::MAX {
            self.list(group).await?;
        }
        match self.usage().files > 0 {
            keeps if keeps == is_known => Ok(()),
            keeps => self.node.keep_files(keeps).await,
        }
    }

    pub(crate) fn check_active(&self) -> Result<(), Error> {
        let is_active = self
            .node
            .layout()
            .nodes()
            .get(&self.node.id())
            .is_some_and(|own| own.role.state == NodeState::Active);
        is_active.then_some(()).ok_or_else(|| Error::unavailable("the node gives its shards away"))
    }

    async fn enter(&self) -> Result<tokio::sync::RwLockReadGuard<'_, ()>, Error> {
        let is_known = || self.node.layout().keeps_files(self.node.id());
        let shared = self.gate.read().await;
        self.check_active()?;
        if is_known() {
            return Ok(shared);
        }
        drop(shared);
        let alone = self.gate.write().await;
        if !is_known() {
            self.node.keep_files(true).await?;
        }
        Ok(alone.downgrade())
    }

    /// Shards stop before the records do, so that a full node can still delete blobs.
    fn check_room(&self, files: &dyn ShardFiles, bytes: u64) -> Result<(), Error> {
        let reserve = self.node.spaces().0.reserve;
        let has_room = files.free() >= bytes.saturating_add(reserve).saturating_add(reserve / 2);
        has_room
            .then_some(())
            .ok_or_else(|| Error::new(ErrorKind::Overloaded, "the disk of the node is full"))
    }

    fn count(&self, group: u8, change: impl FnOnce(Usage) -> Usage) {
        if let Some(usage) = self.usage.lock().get_mut(usize::from(group)) {
            *usage = change(*usage);
        }
    }

    async fn access<R>(&self, access: impl FnOnce(&dyn ShardFiles) -> io::Result<R>) -> Result<R, Error> {
        let turn = tokio::time::timeout(PATIENCE, self.accesses.acquire()).await;
        let _turn = turn.map_err(|_| Error::unavailable("the disk of the node does not answer"))?;
        block_in_place(|| access(&*self.files)).map_err(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                return Error::new(ErrorKind::Corrupt, "the file is missing");
            }
            Incident::Disk.note(&error);
            // Other errors, such as too many open files, say nothing about the shard.
            let is_lost = error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
            Error::new(
                if is_lost { ErrorKind::Corrupt } else { ErrorKind::Internal },
                format!("the disk has failed: {error}"),
            )
        })
    }
}

fn unless_missing<R>(result: io::Result<R>) -> io::Result<Option<R>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
