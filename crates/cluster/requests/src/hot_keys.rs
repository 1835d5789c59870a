//! The keys that the clients of this node use most.
//!
//! The node looks at keys only during a window of one second, which an operator opens. At all other times, a request pays for
//! reading one flag. If the sample is full, a half of it is dropped, and only half as many requests enter it from then on. So it
//! covers the whole second at any rate, within bounded memory.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{BucketId, limits};
use slipring_service::{Access, Service};
use slipring_wire::{HotKey, most_used};
use tokio::time::Instant;

/// The length of a window.
pub const HOT_KEYS_WINDOW: Duration = Duration::from_secs(1);
/// The most requests in a sample. With the longest keys, it has 16 MiB.
const SAMPLE_REQUESTS_MAX: usize = 4_096;
/// The most keys that a node names.
const KEYS_MAX: usize = 100;
/// 2^64 divided by the golden ratio. Its multiples spread evenly, so a sample does not follow the period of a client.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// Samples the keys of requests.
#[derive(Default)]
pub struct HotKeys {
    is_open: AtomicBool,
    /// The requests of the window so far.
    seen: AtomicU64,
    /// The sample has one of 2^`level` requests. Changes only under the lock of the sample.
    level: AtomicU32,
    sample: Mutex<Vec<Sampled>>,
    /// The end of the last window, and its result. Locked during a window.
    last: tokio::sync::Mutex<Option<(Instant, Vec<HotKey>)>>,
}

struct Sampled {
    key: (BucketId, Bytes),
    is_read: bool,
    /// The highest level at which the sample has this request.
    level: u32,
}

/// Closes the window, also if its caller is cancelled.
struct Window<'a>(&'a HotKeys);

impl HotKeys {
    /// The most used keys of one second, the most used first. Callers at the same time share a window.
    pub async fn watch(&self) -> Vec<HotKey> {
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        if let Some((_, keys)) = last.as_ref().filter(|(ended, _)| *ended > asked) {
            return keys.clone();
        }
        let window = Window::open(self);
        tokio::time::sleep(HOT_KEYS_WINDOW).await;
        last.insert((Instant::now(), window.close())).1.clone()
    }

    /// Notes a request of a client.
    #[inline(always)]
    pub(crate) fn note<S: Service>(
        &self,
        service: &S,
        (bucket, key): (BucketId, &[u8]),
        request: &S::Request,
    ) {
        if self.is_open.load(Relaxed) {
            self.add(bucket, key, service.access(request) == Access::Read);
        }
    }

    /// Notes a command that shares the request of another one.
    pub fn note_shared(&self, bucket: BucketId, key: &[u8], is_read: bool) {
        if self.is_open.load(Relaxed) {
            self.add(bucket, key, is_read);
        }
    }

    #[cold]
    #[inline(never)]
    fn add(&self, bucket: BucketId, key: &[u8], is_read: bool) {
        let level = (self.seen.fetch_add(1, Relaxed) + 1).wrapping_mul(SPREAD).leading_zeros();
        if level < self.level.load(Relaxed) || key.len() > limits::KEY_BYTES_MAX {
            return;
        }
        let mut sample = self.sample.lock();
        // Another thread may have raised the level.
        if level >= self.level.load(Relaxed) {
            // A clone of the key would keep the whole buffer of its connection.
            sample.push(Sampled { key: (bucket, Bytes::copy_from_slice(key)), is_read, level });
        }
        if sample.len() >= SAMPLE_REQUESTS_MAX {
            let dropped = self.level.fetch_add(1, Relaxed);
            sample.retain(|request| request.level > dropped);
        }
    }
}

impl<'a> Window<'a> {
    fn open(keys: &'a HotKeys) -> Self {
        let mut sample = keys.sample.lock();
        sample.clear();
        keys.level.store(0, Relaxed);
        keys.is_open.store(true, Relaxed);
        Self(keys)
    }

    fn close(self) -> Vec<HotKey> {
        let (sample, weight) = {
            let mut sample = self.0.sample.lock();
            (std::mem::take(&mut *sample), 1 << self.0.level.load(Relaxed))
        };
        let counted =
            |request: Sampled| (request.key, if request.is_read { (weight, 0) } else { (0, weight) });
        most_used(sample.into_iter().map(counted), KEYS_MAX)
    }
}

impl Drop for Window<'_> {
    fn drop(&mut self) {
        self.0.is_open.store(false, Relaxed);
        *self.0.sample.lock() = Vec::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_requests_are_counted_exactly() {
        let keys = HotKeys::default();
        let window = Window::open(&keys);
        for (bucket, key, is_read) in [(0, "a", true), (0, "b", true), (0, "b", false), (1, "b", false)] {
            keys.add(BucketId(bucket), key.as_bytes(), is_read);
        }
        let found = window.close();
        let found: Vec<_> =
            found.iter().map(|hot| (hot.bucket.0, &hot.key[..], hot.reads, hot.writes)).collect();
        assert_eq!(found, [(0, &b"b"[..], 1, 1), (0, b"a", 1, 0), (1, b"b", 0, 1)]);
        assert!(!keys.is_open.load(Relaxed));
    }

    #[test]
    fn sample_is_bounded_and_finds_a_periodic_key() {
        for period in [2, 10, 16, 21] {
            let keys = HotKeys::default();
            let window = Window::open(&keys);
            for number in 0..200_000_u64 {
                let key = if number % period == 0 { 0 } else { number };
                keys.add(BucketId(0), &key.to_be_bytes(), true);
            }
            assert!(keys.sample.lock().len() < SAMPLE_REQUESTS_MAX);
            let found = window.close();
            let (first, real) = (found.first().expect("a key"), 200_000 / period);
            assert_eq!((&first.key[..], found.len()), (&[0; 8][..], KEYS_MAX));
            assert!(first.reads.abs_diff(real) < real / 5, "period {period}: {first:?}");
        }
    }
}
