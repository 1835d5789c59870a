//! The real disk engine below a simulated disk.
//!
//! Its cache is tiny, and its tables move to the store after a fixed number of batches. So a short run reads from the log, the
//! cache and the store. The engine always closes cleanly: `tests/power` covers its crashes.

use std::path::Path;

use crate::{DiskEngine, Engine, Write};

const CACHE_BYTES: u64 = 32 * 1024;
const BATCHES_PER_TABLE: u64 = 150;
const WORKS: &str = "the real disk below a simulated one has room and works";

/// A disk engine, and the folder that it owns.
pub(super) struct Files {
    pub(super) engine: DiskEngine,
    /// Dropped after the engine, because that may remove the folder.
    folder: Box<dyn AsRef<Path> + Send + Sync>,
}

impl Files {
    pub(super) fn open(folder: Box<dyn AsRef<Path> + Send + Sync>) -> Self {
        let engine = DiskEngine::open((*folder).as_ref()).expect(WORKS);
        engine.set_cache(CACHE_BYTES);
        Self { engine, folder }
    }

    /// Closes the engine, and opens it again. It then reads its log.
    pub(super) fn reopen(self) -> Self {
        drop(self.engine);
        Self::open(self.folder)
    }

    pub(super) fn apply(&self, writes: &[Write<'_>]) {
        self.engine.apply(writes).expect(WORKS);
        if self.engine.batches().expect(WORKS).is_multiple_of(BATCHES_PER_TABLE) {
            self.engine.flush().expect(WORKS);
        }
    }
}
