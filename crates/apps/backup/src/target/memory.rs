//! A target in memory, for tests and the fuzzer.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use super::Store;

type Stored = BTreeMap<String, Vec<u8>>;

pub(super) struct Memory<F> {
    pub(super) files: Mutex<Stored>,
    /// Gets the verb and the name of each request first, and may delay it or let it fail.
    pub(super) before: F,
}

impl<F: Fn(&str, &str) -> Result<(), String>> Memory<F> {
    fn admit(&self, verb: &str, name: &str) -> Result<MutexGuard<'_, Stored>, String> {
        (self.before)(verb, name)?;
        Ok(self.files.lock().expect("no holder of the lock panics"))
    }
}

impl<F: Fn(&str, &str) -> Result<(), String> + Send + Sync> Store for Memory<F> {
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), String> {
        self.admit("put", name)?.insert(name.to_owned(), bytes.to_vec());
        Ok(())
    }

    fn get(&self, name: &str, _: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(self.admit("get", name)?.get(name).cloned())
    }

    fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>, String> {
        let within = |(name, bytes): (&String, &Vec<u8>)| {
            Some((name.strip_prefix(folder)?.strip_prefix('/')?.to_owned(), bytes.len() as u64))
        };
        Ok(self.admit("list", folder)?.iter().filter_map(within).collect())
    }

    fn delete(&self, name: &str) -> Result<(), String> {
        self.admit("delete", name)?.remove(name);
        Ok(())
    }
}
