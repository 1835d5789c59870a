//! Opens the stores of a node, with the limits of its settings.

use std::sync::{Arc, Weak};
use std::time::Duration;

use slipring_node::{Node, ReturnTicket};
use slipring_storage::{DataDir, Engine, MemoryEngine, MetaStore};
use tokio::time::Instant;

use super::former::FormerFolder;
use crate::reload::Resize;
use crate::settings::Settings;

const CLOSING_INTERVAL: Duration = Duration::from_millis(100);
const CLOSING_PATIENCE: Duration = Duration::from_secs(1);

/// The stores of a node.
pub(super) struct Stores {
    /// The engine of the buckets whose policy asks for a disk.
    pub(super) disk: Arc<dyn Engine>,
    pub(super) memory: Arc<MemoryEngine>,
    pub(super) meta: MetaStore,
    pub(super) resize: Resize,
}

impl Stores {
    /// Empty stores for a node without a data directory.
    pub(super) fn in_memory(settings: &Settings) -> anyhow::Result<Self> {
        let disk = Arc::new(MemoryEngine::new());
        let memory = Arc::new(MemoryEngine::new());
        let engines = [Arc::downgrade(&disk), Arc::downgrade(&memory)];
        let resize = Box::new(move |settings: &Settings| {
            for engine in engines.iter().filter_map(Weak::upgrade) {
                engine.set_limit(settings.bucket_memory_bytes());
            }
        });
        resize(settings);
        Ok(Self { disk, memory, meta: MetaStore::in_memory()?, resize })
    }

    pub(super) fn open(settings: &Settings, directory: &DataDir) -> anyhow::Result<Self> {
        if directory.has_meta()? && ReturnTicket::is_due(&directory.meta()?)? {
            directory.set_aside()?;
        }
        // The order matters: a directory with a meta store but without records has lost its records.
        let (mut disk, meta) = (directory.disk()?, directory.meta()?);
        directory.settle(&Node::storage_in(&meta)?.0)?;
        if directory.notice_copy(&mut disk, &meta)? {
            tracing::warn!(
                "the data directory is a copy, or has moved to another disk; the node compares it with the other nodes"
            );
        }
        FormerFolder::of(directory).pass_ticket(&meta)?;
        let disk = Arc::new(disk);
        disk.set_reserve(settings.disk_reserve.0);
        if let Some(bytes) = settings.disk_cache_bytes() {
            disk.set_cache(bytes);
        }
        let memory = Arc::new(MemoryEngine::new());
        memory.set_limit(settings.bucket_memory_bytes());
        // The task that follows the settings must not keep the stores open.
        let engines = (Arc::downgrade(&disk), Arc::downgrade(&memory));
        let resize = Box::new(move |settings: &Settings| {
            if let Some((disk, memory)) = engines.0.upgrade().zip(engines.1.upgrade()) {
                disk.set_reserve(settings.disk_reserve.0);
                memory.set_limit(settings.bucket_memory_bytes());
            }
        });
        Ok(Self { disk, memory, meta, resize })
    }
}

/// Closes the records as soon as the tasks of a failed start have ended.
pub(super) async fn close(disk: Arc<dyn Engine>) {
    let deadline = Instant::now() + CLOSING_PATIENCE;
    loop {
        // A task that is cancelled ends at its next turn.
        tokio::time::sleep(CLOSING_INTERVAL).await;
        if Arc::strong_count(&disk) == 1 || Instant::now() >= deadline {
            return;
        }
    }
}
