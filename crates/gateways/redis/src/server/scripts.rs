//! The scripts that clients have sent to this node, and its copies of the buckets' functions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::BucketId;
use slipring_scripts::{Library, SOURCE_BYTES_MAX, Script};

/// The most bytes of scripts from `SCRIPT LOAD`, and of those from `EVAL`. The oldest go first, and clients send them again.
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// On a small node, each of these caches has the memory for clients divided by this. So have the idle Lua states.
const MEMORY_SHARE: usize = 8;
/// The memory of a script besides its text.
const SCRIPT_BYTES: usize = 256;

pub(crate) struct Scripts {
    bytes_max: usize,
    /// Apart, so that a client that sends ever new scripts with `EVAL` does not displace loaded ones.
    loaded: Mutex<Cache>,
    evaluated: Mutex<Cache>,
    pub(crate) functions: Mutex<BTreeMap<BucketId, Arc<Functions>>>,
}

/// The libraries of a bucket.
#[derive(Default)]
pub(crate) struct Functions {
    pub(crate) version: u64,
    pub(crate) libraries: Vec<Library>,
}

#[derive(Default)]
struct Cache {
    by_sha: BTreeMap<[u8; 40], Script>,
    order: VecDeque<[u8; 40]>,
    bytes: usize,
}

impl Scripts {
    /// Begins without a script, on a node with so many bytes for clients.
    pub(crate) fn new(clients_bytes: usize) -> Self {
        let share = (clients_bytes / MEMORY_SHARE).max(SOURCE_BYTES_MAX + SCRIPT_BYTES);
        slipring_scripts::limit_idle_states(share);
        Self {
            bytes_max: share.min(BYTES_MAX),
            loaded: Mutex::default(),
            evaluated: Mutex::default(),
            functions: Mutex::default(),
        }
    }

    /// The script with a digest, in any case.
    pub(crate) fn get(&self, sha: &[u8]) -> Option<Script> {
        let mut sha: [u8; 40] = sha.try_into().ok()?;
        sha.make_ascii_lowercase();
        [&self.loaded, &self.evaluated].iter().find_map(|cache| cache.lock().by_sha.get(&sha).cloned())
    }

    /// Compiles and keeps a script, unless it is known.
    pub(crate) fn add(&self, body: &[u8], is_loaded: bool) -> Result<Script, String> {
        let script = match self.get(&slipring_scripts::sha1_hex(body)) {
            Some(known) if !is_loaded => return Ok(known),
            Some(known) => known,
            // A copy, because the argument would keep the whole input buffer in memory.
            None => Script::compile(Bytes::copy_from_slice(body))?,
        };
        let cache = &mut *if is_loaded { &self.loaded } else { &self.evaluated }.lock();
        if cache.by_sha.insert(script.sha, script.clone()).is_none() {
            cache.order.push_back(script.sha);
            cache.bytes += body.len() + SCRIPT_BYTES;
        }
        while cache.bytes > self.bytes_max
            && let Some(oldest) = cache.order.pop_front()
        {
            cache.bytes -= cache.by_sha.remove(&oldest).map_or(0, |script| script.body.len() + SCRIPT_BYTES);
        }
        Ok(script)
    }

    pub(crate) fn clear(&self) {
        [&self.loaded, &self.evaluated].iter().for_each(|cache| *cache.lock() = Cache::default());
    }
}
