//! The handle for a hash.

use bytes::Bytes;
use slipring_model::Error;

use super::{Key, Page, text};

/// Fields with values. In a quorum bucket, concurrent writes to different fields all survive.
#[derive(Clone)]
pub struct Hash(#[doc(hidden)] pub Key);

impl Hash {
    /// The value of a field.
    pub async fn get(&self, field: impl Into<Bytes>) -> Result<Option<Bytes>, Error> {
        Ok(self.0.run("hget", [field.into()]).await?.value())
    }

    /// Writes a field. Returns whether it is new.
    pub async fn set(&self, field: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<bool, Error> {
        Ok(self.0.run("hset", [field.into(), value.into()]).await?.is_one())
    }

    /// Writes fields at once. Returns the number of new ones.
    pub async fn set_all(
        &self,
        fields: impl IntoIterator<Item = (impl Into<Bytes>, impl Into<Bytes>)>,
    ) -> Result<u64, Error> {
        self.0
            .count(
                "hset",
                fields.into_iter().flat_map(|(field, value)| [field.into(), value.into()]).collect(),
            )
            .await
    }

    /// Adds to the integer in a field, and returns the sum. Concurrent additions add up.
    pub async fn add(&self, field: impl Into<Bytes>, delta: i64) -> Result<i64, Error> {
        self.0.run("hincrby", [field.into(), text(delta)]).await?.number()
    }

    /// Removes a field. Returns whether it was there.
    pub async fn remove(&self, field: impl Into<Bytes>) -> Result<bool, Error> {
        Ok(self.0.run("hdel", [field.into()]).await?.is_one())
    }

    /// The number of fields.
    pub async fn len(&self) -> Result<u64, Error> {
        self.0.run("hlen", []).await?.number()
    }

    /// Whether it has no fields.
    pub async fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.len().await? == 0)
    }

    /// All fields with their values, in no order.
    pub async fn entries(&self) -> Result<Vec<(Bytes, Bytes)>, Error> {
        Ok(self.0.run("hgetall", []).await?.pairs())
    }

    /// About `count` fields from a cursor on. The first cursor is 0.
    pub async fn scan(&self, cursor: u64, count: usize) -> Result<Page<(Bytes, Bytes)>, Error> {
        let (reply, next) = self.0.scan("hscan", cursor, count).await?;
        Ok(Page { items: reply.pairs(), next })
    }
}
