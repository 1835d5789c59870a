//! This node as a holder of shards.
//!
//! Invariant: the layout knows that this node keeps files before the first one is written, and until the last one is gone. So a node
//! that leaves takes no shard with it.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_catalog::erasure::PIECE_BYTES;
use slipring_model::{Error, ErrorKind, planted};
use slipring_node::{Internals, Node};
use slipring_ring::NodeState;
use tokio::sync::{RwLock, Semaphore};

use crate::disk::{Disk, DiskFault};
use crate::files::{FileId, ShardFiles};
use crate::limits::{BATCH_STRIPES, PATIENCE};
use crate::message::Purpose;
use crate::metrics::Incident;

/// The most threads that wait for the disk. A hung disk holds no more.
const ACCESSES_MAX: usize = 8;

pub(crate) struct Holder {
    node: Node,
    disk: Arc<Disk>,
    accesses: Arc<Semaphore>,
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
    pub(crate) fn new(node: Node, files: Arc<dyn ShardFiles>, repair_after: Duration) -> Self {
        let disk = Arc::new(Disk::new(files, node.layout().keeps_files(node.id()), repair_after));
        let (accesses, usage) = (Arc::new(Semaphore::new(ACCESSES_MAX)), Mutex::new([Usage::default(); 256]));
        Self { node, disk, accesses, gate: RwLock::new(()), usage }
    }

    /// The incarnation for the writes of a new shard, or the reason against one.
    pub(crate) async fn accepts(&self, purpose: Purpose, bytes: u64) -> Result<Result<u64, Error>, Error> {
        let needed = self.needed(purpose, bytes);
        let free = self.access(|disk| Ok(disk.check_sound().map(|()| disk.files.free()))).await?;
        let offer = match free {
            Ok(free) if free >= needed => Ok(self.node.incarnation()),
            Ok(_) => Err(full()),
            Err(fault @ DiskFault::Unwritable(_)) => Err(Error::unavailable(fault.to_string())),
            Err(fault) => return Err(Error::unavailable(fault.to_string())),
        };
        Ok(self.check_active().and(offer))
    }

    /// The fault of the whole disk, if it has one.
    pub(crate) async fn fault(&self) -> Option<DiskFault> {
        let checked = self.access(|disk| Ok(disk.check_sound().err())).await;
        checked.unwrap_or_else(|error| Some(DiskFault::Absent(error.to_string())))
    }

    pub(crate) async fn write(
        &self,
        (file, offset): (FileId, u64),
        bytes: Bytes,
        is_last: bool,
        purpose: Purpose,
    ) -> Result<(), Error> {
        let _creating = if offset == 0 { Some(self.enter().await?) } else { None };
        let (needed, end) = (self.needed(purpose, bytes.len() as u64), offset + bytes.len() as u64);
        // Planted bug: a node acknowledges a shard of a blob before its sync.
        let is_synced = is_last && !planted("AckShardBeforeSync");
        let written = self.access(move |disk| {
            let files = &disk.files;
            if offset == 0 {
                disk.check_present().map_err(io::Error::other)?;
            }
            if files.free() < needed {
                return Ok(Err(full()));
            }
            let written = files
                .write(file, offset, &bytes)
                .and_then(|()| if is_synced { files.sync(file) } else { Ok(()) });
            if let Err(error) = &written {
                disk.note_failed_write(file, error);
                // After a failed sync, the next one may succeed without the data.
                drop(files.remove(file));
            }
            written.map(Ok)
        });
        written.await??;
        if is_last {
            self.count(file.group(), |usage| Usage { files: usage.files + 1, bytes: usage.bytes + end });
        }
        Ok(())
    }

    pub(crate) async fn read(&self, file: FileId, place: Range<u64>) -> Result<Bytes, Error> {
        let bytes = place.end.saturating_sub(place.start).min((BATCH_STRIPES * PIECE_BYTES) as u64) as usize;
        let mut buffer = Vec::with_capacity(bytes);
        let read = move |files: &dyn ShardFiles| {
            buffer.clear();
            files.read(file, place.start, bytes, &mut buffer).map(|()| std::mem::take(&mut buffer).into())
        };
        self.look_up(read, |_| true).await
    }

    pub(crate) async fn sizes(&self, ids: Vec<FileId>) -> Result<Vec<Option<u64>>, Error> {
        let sizes =
            move |files: &dyn ShardFiles| ids.iter().map(|file| unless_missing(files.size(*file))).collect();
        self.look_up(sizes, |sizes: &Vec<_>| sizes.iter().all(Option::is_some)).await
    }

    /// The caller must know that no record will name these files again. Returns the number of those that were there.
    pub(crate) async fn remove(&self, ids: Vec<FileId>) -> Result<u64, Error> {
        let remove = |files: &dyn ShardFiles, file| {
            unless_missing(files.size(file).and_then(|bytes| files.remove(file).map(|()| (file, bytes))))
                .transpose()
        };
        let removed: Vec<_> = self
            .access(move |disk| ids.into_iter().filter_map(|file| remove(&*disk.files, file)).collect())
            .await?;
        for (file, bytes) in &removed {
            let less = |usage: Usage| Usage {
                files: usage.files.saturating_sub(1),
                bytes: usage.bytes.saturating_sub(*bytes),
            };
            self.count(file.group(), less);
        }
        Ok(removed.len() as u64)
    }

    pub(crate) async fn list(&self, group: u8) -> Result<Vec<(FileId, u64)>, Error> {
        let mut listed = self.look_up(move |files| files.list(group), |listed| !listed.is_empty()).await?;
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
            keeps => Internals::of(&self.node).keep_files(keeps).await,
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
        // A leaving node holds the gate while it reports its files. A client must not wait for that only to be refused.
        self.check_active()?;
        let shared = self.gate.read().await;
        self.check_active()?;
        if is_known() {
            return Ok(shared);
        }
        drop(shared);
        let alone = self.gate.write().await;
        if !is_known() {
            Internals::of(&self.node).keep_files(true).await?;
        }
        Ok(alone.downgrade())
    }

    /// The free space that a write needs. Shards stop before the records do, so that a full node can still delete blobs.
    fn needed(&self, purpose: Purpose, bytes: u64) -> u64 {
        let reserve = self.node.spaces().0.reserve;
        let margin = match purpose {
            Purpose::Widening => reserve / 4,
            Purpose::Ordinary => reserve / 2,
            Purpose::Bridging => reserve / 2 + self.usage().bytes / 4,
        };
        bytes.saturating_add(reserve).saturating_add(margin)
    }

    /// Reports files as missing only if the disk is present.
    async fn look_up<R: Send + 'static>(
        &self,
        mut look: impl FnMut(&dyn ShardFiles) -> io::Result<R> + Send + 'static,
        is_found: fn(&R) -> bool,
    ) -> Result<R, Error> {
        let looked = self.access(move |disk| match look(&*disk.files) {
            Ok(result) if is_found(&result) => Ok(Ok(result)),
            _ => match disk.check_present() {
                // The disk may have arrived since the first look.
                Ok(()) => look(&*disk.files).map(Ok),
                Err(fault) => Ok(Err(Error::unavailable(fault.to_string()))),
            },
        });
        looked.await?
    }

    fn count(&self, group: u8, change: impl FnOnce(Usage) -> Usage) {
        if let Some(usage) = self.usage.lock().get_mut(usize::from(group)) {
            *usage = change(*usage);
        }
    }

    /// The tasks stay on their thread. If they moved at each access, the allocator would keep batches for every thread that they meet.
    async fn access<R: Send + 'static>(
        &self,
        access: impl FnOnce(&Disk) -> io::Result<R> + Send + 'static,
    ) -> Result<R, Error> {
        let silent = || Error::unavailable("the disk of the node does not answer");
        let turn = tokio::time::timeout(PATIENCE, Arc::clone(&self.accesses).acquire_owned())
            .await
            .map_err(|_| silent())?;
        let disk = Arc::clone(&self.disk);
        let access = move || (access(&disk), turn).0;
        let done = match self.disk.files.may_wait() {
            true => tokio::task::spawn_blocking(access).await.map_err(|_| silent())?,
            false => access(),
        };
        done.map_err(|error| {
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

fn full() -> Error {
    Error::new(ErrorKind::Overloaded, "the disk of the node is full")
}
