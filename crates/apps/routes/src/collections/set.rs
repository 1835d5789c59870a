//! The handle for a set.

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::IntoBytes;

use super::{Key, Page};

/// Members without an order. In a quorum bucket, an insertion wins over a concurrent removal.
#[derive(Clone, Debug)]
pub struct Set(#[doc(hidden)] pub Key);

impl Set {
    /// Adds a member. Returns whether it is new.
    pub async fn insert(&self, member: impl IntoBytes) -> Result<bool, Error> {
        Ok(self.0.run("sadd", [member.into_bytes()]).await?.is_one())
    }

    /// Adds members at once. Returns the number of new ones.
    pub async fn insert_all(&self, members: impl IntoIterator<Item = impl IntoBytes>) -> Result<u64, Error> {
        self.0.count("sadd", members.into_iter().map(IntoBytes::into_bytes).collect()).await
    }

    /// Whether it has a member.
    pub async fn contains(&self, member: impl IntoBytes) -> Result<bool, Error> {
        Ok(self.0.run("sismember", [member.into_bytes()]).await?.is_one())
    }

    /// Removes a member. Returns whether it was there.
    pub async fn remove(&self, member: impl IntoBytes) -> Result<bool, Error> {
        Ok(self.0.run("srem", [member.into_bytes()]).await?.is_one())
    }

    /// The number of members.
    pub async fn len(&self) -> Result<u64, Error> {
        self.0.run("scard", []).await?.number()
    }

    /// Whether it has no members.
    pub async fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.len().await? == 0)
    }

    /// All members.
    pub async fn members(&self) -> Result<Vec<Bytes>, Error> {
        Ok(self.0.run("smembers", []).await?.all())
    }

    /// About `count` members from a cursor on. The first cursor is 0.
    pub async fn scan(&self, cursor: u64, count: usize) -> Result<Page<Bytes>, Error> {
        let (reply, next) = self.0.scan("sscan", cursor, count).await?;
        Ok(Page { items: reply.all(), next })
    }
}
