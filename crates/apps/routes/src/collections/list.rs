//! The handle for a list.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::IntoBytes;
use tokio::time::Instant;

use super::{Key, index, text};

/// Values in a row, with cheap changes at both ends. Only strong buckets have lists.
#[derive(Clone, Debug)]
pub struct List(#[doc(hidden)] pub Key);

impl List {
    /// Adds a value at the front. Returns the new length.
    pub async fn push_front(&self, value: impl IntoBytes) -> Result<u64, Error> {
        self.0.run("lpush", [value.into_bytes()]).await?.number()
    }

    /// Adds a value at the back. Returns the new length.
    pub async fn push_back(&self, value: impl IntoBytes) -> Result<u64, Error> {
        self.0.run("rpush", [value.into_bytes()]).await?.number()
    }

    /// Takes the first value.
    pub async fn pop_front(&self) -> Result<Option<Bytes>, Error> {
        Ok(self.0.run("lpop", []).await?.value())
    }

    /// Takes the last value.
    pub async fn pop_back(&self) -> Result<Option<Bytes>, Error> {
        Ok(self.0.run("rpop", []).await?.value())
    }

    /// Takes the first value, waiting up to `wait` for one. A value can be lost if the future is dropped: a [`Queue`](crate::queue::Queue)
    /// gives it out again.
    pub async fn wait_front(&self, wait: Duration) -> Result<Option<Bytes>, Error> {
        let began = Instant::now();
        // A remote node ends a long wait early.
        loop {
            // A time of 0 would mean no limit, and commands refuse one that overflows.
            let seconds = wait.saturating_sub(began.elapsed()).as_secs_f64().clamp(0.001, u32::MAX.into());
            let value = self.0.run("blpop", [text(seconds)]).await?.value();
            if value.is_some() || began.elapsed() >= wait {
                return Ok(value);
            }
        }
    }

    /// The value at an index.
    pub async fn get(&self, at: u64) -> Result<Option<Bytes>, Error> {
        Ok(self.0.run("lindex", [index(at)]).await?.value())
    }

    /// Replaces the value at an index. Fails with `Invalid` if there is none.
    pub async fn set(&self, at: u64, value: impl IntoBytes) -> Result<(), Error> {
        self.0.run("lset", [index(at), value.into_bytes()]).await.map(drop)
    }

    /// The values at some indices.
    pub async fn range(&self, indices: Range<u64>) -> Result<Vec<Bytes>, Error> {
        Ok(self.0.ranks("lrange", indices, &[]).await?.all())
    }

    /// Keeps only the first values.
    pub async fn truncate(&self, len: u64) -> Result<(), Error> {
        self.0.run("ltrim", len.checked_sub(1).map_or([1, 0], |last| [0, last]).map(index)).await.map(drop)
    }

    /// The number of values.
    pub async fn len(&self) -> Result<u64, Error> {
        self.0.run("llen", []).await?.number()
    }

    /// Whether it has no values.
    pub async fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.len().await? == 0)
    }
}
