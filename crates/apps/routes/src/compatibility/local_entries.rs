//! The changes that a client of Disperse has limited to one node. They are in no bucket, because replicas would exchange them.
//!
//! Invariant: an entry hides only the value of the bucket that it has replaced, so a later write of any client wins.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use slipring_kv::Found;
use slipring_model::{Error, ErrorKind};
use slipring_node::{Application, Internals, Node};
use slipring_service::RedisReply;
use slipring_tasks::join_all;

const SERVICE: &str = "local-cache-entries";
/// The memory of all entries. The largest value fits.
const BYTES_MAX: usize = 20 << 20;
/// The memory of an entry, besides its key and its value.
const ENTRY_BYTES: usize = 256;
/// The time that a node has to forget an entry.
const FORGET_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct LocalEntries(Mutex<Table>);

#[derive(Default)]
struct Table {
    entries: BTreeMap<Vec<u8>, Entry>,
    bytes: usize,
}

struct Entry {
    /// `None` for a deletion.
    value: Option<Found>,
    /// The fingerprint of the bucket's value at the time of the change.
    hidden: Option<u64>,
    /// The time at which both values have expired.
    ends_at_ms: u64,
    bytes: usize,
}

impl LocalEntries {
    /// The value of a key on this node. `shared` is its value in the bucket.
    pub(super) fn read(&self, now_ms: u64, key: &[u8], shared: Option<Found>) -> Option<Found> {
        let mut table = self.0.lock();
        let Some(entry) = table.entries.get(key) else { return shared };
        if shared.as_ref().is_some_and(|shared| Some(fingerprint(shared)) != entry.hidden) {
            table.remove(key);
            return shared;
        }
        entry.value.clone().filter(|value| now_ms < end_ms(value))
    }

    /// Writes or deletes a value on this node. `shared` is the key's value in the bucket.
    pub(super) fn change(
        &self,
        now_ms: u64,
        key: &[u8],
        value: Option<Found>,
        shared: Option<&Found>,
    ) -> Result<(), Error> {
        let Some(ends_at_ms) = value.iter().chain(shared).map(end_ms).max() else {
            self.0.lock().remove(key);
            return Ok(());
        };
        // A slice would keep the whole body of its request.
        let value = value.map(|found| Found { value: Bytes::copy_from_slice(&found.value), ..found });
        let bytes = ENTRY_BYTES + key.len() + value.as_ref().map_or(0, |found| found.value.len());
        let entry = Entry { value, hidden: shared.map(fingerprint), ends_at_ms, bytes };
        let mut table = self.0.lock();
        if !table.has_room(key, bytes) {
            table.entries.retain(|_, entry| now_ms < entry.ends_at_ms);
            table.bytes = table.entries.values().map(|entry| entry.bytes).sum();
        }
        if !table.has_room(key, bytes) {
            let message = format!(
                "the changes with X-Is-Sync fill their {} MiB on this node; nothing was changed: omit the header, or wait until \
                 some expire",
                BYTES_MAX >> 20
            );
            return Err(Error::new(ErrorKind::Overloaded, message));
        }
        table.remove(key);
        table.bytes += bytes;
        table.entries.insert(key.to_vec(), entry);
        Ok(())
    }

    /// Removes the entry of a key from each reachable node. The bucket alone cannot show that a missing key was deleted again.
    pub(super) async fn forget_everywhere(node: &Node, key: &Bytes) {
        let layout = node.layout();
        let mut questions = Vec::new();
        for member in layout.nodes().keys().filter(|member| node.is_connected(**member)) {
            questions.push(Internals::of(node).ask_application(
                (*member, SERVICE),
                (key.clone(), Bytes::new()),
                FORGET_TIMEOUT,
            ));
        }
        // As in Disperse, a node that misses the message keeps its entry. A node with another dialect has none.
        join_all(questions).await;
    }
}

impl Table {
    fn has_room(&self, key: &[u8], bytes: usize) -> bool {
        self.bytes + bytes <= BYTES_MAX + self.entries.get(key).map_or(0, |entry| entry.bytes)
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(entry) = self.entries.remove(key) {
            self.bytes -= entry.bytes;
        }
    }
}

impl Application for LocalEntries {
    fn service(&self) -> &'static str {
        SERVICE
    }

    fn redis(self: Arc<Self>, _: &str, _: &[Bytes]) -> BoxFuture<'static, Result<RedisReply, Error>> {
        Box::pin(ready(Err(Error::new(ErrorKind::Invalid, "only /cache serves the entries of one node"))))
    }

    fn answer(self: Arc<Self>, key: Bytes, _: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        self.0.lock().remove(&key);
        Box::pin(ready(Ok(Bytes::new())))
    }
}

fn end_ms(found: &Found) -> u64 {
    found.expires_at.unwrap_or(u64::MAX)
}

fn fingerprint(found: &Found) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&found.value, found.expires_at).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(bytes: usize, expires_at: u64) -> Option<Found> {
        Some(Found { value: vec![0; bytes].into(), expires_at: Some(expires_at) })
    }

    #[test]
    fn expired_entry_does_not_revive_the_value_that_it_replaced() {
        let local = LocalEntries::default();
        local.change(0, b"key", value(1, 10), value(2, 99).as_ref()).unwrap();
        assert_eq!(local.read(9, b"key", value(2, 99)), value(1, 10));
        assert_eq!(local.read(10, b"key", value(2, 99)), None);
        assert_eq!(local.read(11, b"key", value(2, 100)), value(2, 100));
    }

    #[test]
    fn full_table_rejects_new_keys_until_entries_expire() {
        let local = LocalEntries::default();
        let write = |now_ms, key: &[u8]| local.change(now_ms, key, value(BYTES_MAX / 2, now_ms + 10), None);
        write(0, b"a").unwrap();
        write(0, b"a").unwrap();
        assert_eq!(write(9, b"b").unwrap_err().kind, ErrorKind::Overloaded);
        write(10, b"b").unwrap();
    }
}
