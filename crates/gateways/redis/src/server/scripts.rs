//! The scripts that clients have sent to this node, and its copies of the buckets' functions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::BucketId;
use slipring_tasks::run_for;

use crate::digest::sha1_hex;
use crate::lua::{self, Library, SOURCE_BYTES_MAX, Script};
use crate::spec::Spec;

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
    /// The names of the libraries that belong to the server, so that all reserved databases call them.
    pub(crate) shared: BTreeSet<String>,
}

/// The effect of the `SCRIPT` commands so far in a transaction. They run after its commit, but a later `EVALSHA` must see them.
#[derive(Default)]
pub(crate) struct QueuedScripts {
    loaded: BTreeMap<[u8; 40], Bytes>,
    is_flushed: bool,
}

impl QueuedScripts {
    /// Notes a command that runs after the commit.
    pub(crate) fn note(&mut self, spec: &Spec, words: &[Bytes]) {
        match (spec.name.as_str(), words) {
            ("script|load", [_, _, body]) => self.add(body),
            ("script|flush", _) if is_valid_flush(words) => {
                *self = Self { loaded: BTreeMap::new(), is_flushed: true }
            }
            _ => {}
        }
    }

    /// Notes the script of an `EVAL`.
    pub(crate) fn note_eval(&mut self, body: &Bytes) {
        if self.is_flushed {
            self.add(body);
        }
    }

    /// The script with a digest, as the next command of the transaction sees it.
    pub(crate) fn get(&self, scripts: &Scripts, sha: &[u8]) -> Option<Script> {
        let known = scripts.get(sha).filter(|_| !self.is_flushed);
        known.or_else(|| {
            let body = self.loaded.get(sha.to_ascii_lowercase().as_slice())?;
            run_for(body.len(), || Script::compile(body.clone())).ok()
        })
    }

    fn add(&mut self, body: &Bytes) {
        self.loaded.insert(sha1_hex(body), body.clone());
    }
}

/// Whether a `SCRIPT FLUSH` has valid options.
pub(crate) fn is_valid_flush(words: &[Bytes]) -> bool {
    match words {
        [_, _, mode] => mode.eq_ignore_ascii_case(b"async") || mode.eq_ignore_ascii_case(b"sync"),
        _ => words.len() == 2,
    }
}

#[derive(Default)]
struct Cache {
    by_sha: BTreeMap<[u8; 40], Script>,
    order: VecDeque<[u8; 40]>,
    bytes: usize,
}

impl Scripts {
    /// Begins without a script, on a node with `clients_bytes` bytes for clients.
    pub(crate) fn new(clients_bytes: usize) -> Self {
        let share = (clients_bytes / MEMORY_SHARE).max(SOURCE_BYTES_MAX + SCRIPT_BYTES);
        lua::limit_idle_states(share);
        Self {
            bytes_max: share.min(BYTES_MAX),
            loaded: Mutex::default(),
            evaluated: Mutex::default(),
            functions: Mutex::default(),
        }
    }

    /// The script with a digest, in any case.
    pub(crate) fn get(&self, sha: &[u8]) -> Option<Script> {
        let find = |sha: &[u8; 40]| {
            [&self.loaded, &self.evaluated].iter().find_map(|cache| cache.lock().by_sha.get(sha).cloned())
        };
        let sha: &[u8; 40] = sha.try_into().ok()?;
        find(sha).or_else(|| find(&sha.map(|digit| digit.to_ascii_lowercase())))
    }

    /// Whether a script has come with `SCRIPT LOAD`.
    pub(crate) fn is_loaded(&self, body: &[u8]) -> bool {
        let sha = sha1_hex(body);
        self.loaded.lock().by_sha.contains_key(&sha)
    }

    /// Compiles and keeps a script, unless it is known.
    pub(crate) fn add(&self, body: &[u8], is_loaded: bool) -> Result<Script, String> {
        let script = match self.get(&sha1_hex(body)) {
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

    pub(crate) fn count(&self) -> usize {
        let loaded = self.loaded.lock();
        let evaluated = self.evaluated.lock();
        loaded.by_sha.len() + evaluated.by_sha.keys().filter(|sha| !loaded.by_sha.contains_key(*sha)).count()
    }

    pub(crate) fn clear(&self) {
        [&self.loaded, &self.evaluated].iter().for_each(|cache| *cache.lock() = Cache::default());
    }
}
