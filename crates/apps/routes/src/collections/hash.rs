//! The handle for a hash.

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::IntoBytes;

use super::{Key, Page, text};

/// Fields with values. In a quorum bucket, concurrent writes to different fields all survive.
#[derive(Clone, Debug)]
pub struct Hash(#[doc(hidden)] pub Key);

impl Hash {
    /// The value of a field.
    pub async fn get(&self, field: impl IntoBytes) -> Result<Option<Bytes>, Error> {
        Ok(self.0.run("hget", [field.into_bytes()]).await?.value())
    }

    /// Writes a field. Returns whether it is new.
    pub async fn set(&self, field: impl IntoBytes, value: impl IntoBytes) -> Result<bool, Error> {
        Ok(self.0.run("hset", [field.into_bytes(), value.into_bytes()]).await?.is_one())
    }

    /// Writes fields at once. Returns the number of new ones.
    pub async fn set_all(
        &self,
        fields: impl IntoIterator<Item = (impl IntoBytes, impl IntoBytes)>,
    ) -> Result<u64, Error> {
        self.0
            .count(
                "hset",
                fields
                    .into_iter()
                    .flat_map(|(field, value)| [field.into_bytes(), value.into_bytes()])
                    .collect(),
            )
            .await
    }

    /// Adds to the integer in a field, and returns the sum. Concurrent additions add up.
    pub async fn add(&self, field: impl IntoBytes, delta: i64) -> Result<i64, Error> {
        self.0.run("hincrby", [field.into_bytes(), text(delta)]).await?.number()
    }

    /// Removes a field. Returns whether it was there.
    pub async fn remove(&self, field: impl IntoBytes) -> Result<bool, Error> {
        Ok(self.0.run("hdel", [field.into_bytes()]).await?.is_one())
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
