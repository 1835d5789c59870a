//! Opens the stores of a node, with the limits of its settings.

use std::sync::Arc;

use slipring_node::Node;
use slipring_storage::{DataDir, DiskEngine, MemoryEngine, MetaStore};

use crate::reload::Resize;
use crate::settings::Settings;

/// The stores of a node.
pub(super) struct Stores {
    pub(super) disk: Arc<DiskEngine>,
    pub(super) memory: Arc<MemoryEngine>,
    pub(super) meta: MetaStore,
    pub(super) resize: Resize,
}

impl Stores {
    pub(super) fn open(settings: &Settings, directory: &DataDir) -> anyhow::Result<Self> {
        // The order matters: a directory with a meta store but without records has lost its records.
        let (disk, meta) = (Arc::new(directory.disk()?), directory.meta()?);
        directory.settle(&Node::storage_in(&meta)?.0)?;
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
