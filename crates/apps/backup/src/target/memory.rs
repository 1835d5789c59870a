//! A target in memory, for the fuzzer.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::Store;

#[derive(Default)]
pub(super) struct Memory(RefCell<BTreeMap<String, Vec<u8>>>);

impl Store for Memory {
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), String> {
        self.0.borrow_mut().insert(name.to_owned(), bytes.to_vec());
        Ok(())
    }

    fn get(&self, name: &str, _: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(self.0.borrow().get(name).cloned())
    }

    fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>, String> {
        let within = |(name, bytes): (&String, &Vec<u8>)| {
            Some((name.strip_prefix(folder)?.strip_prefix('/')?.to_owned(), bytes.len() as u64))
        };
        Ok(self.0.borrow().iter().filter_map(within).collect())
    }

    fn delete(&self, name: &str) -> Result<(), String> {
        self.0.borrow_mut().remove(name);
        Ok(())
    }
}
