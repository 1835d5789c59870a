//! The handle for a sorted set.

use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::IntoBytes;

use super::{Key, Page, Reply, index, parse, text};

/// Members in the order of their scores, and then of their bytes. A score of NaN is refused.
#[derive(Clone, Debug)]
pub struct SortedSet(#[doc(hidden)] pub Key);

impl SortedSet {
    /// Adds a member, or changes its score. Returns whether it is new.
    pub async fn insert(&self, member: impl IntoBytes, score: f64) -> Result<bool, Error> {
        Ok(self.0.run("zadd", [text(score), member.into_bytes()]).await?.is_one())
    }

    /// Adds or changes members at once. Returns the number of new ones.
    pub async fn insert_all(
        &self,
        members: impl IntoIterator<Item = (impl IntoBytes, f64)>,
    ) -> Result<u64, Error> {
        self.0
            .count(
                "zadd",
                members.into_iter().flat_map(|(member, score)| [text(score), member.into_bytes()]).collect(),
            )
            .await
    }

    /// Adds to the score of a member, and returns the sum. Across a cut in a quorum bucket, the later sum wins.
    pub async fn add(&self, member: impl IntoBytes, delta: f64) -> Result<f64, Error> {
        self.0.run("zincrby", [text(delta), member.into_bytes()]).await?.number()
    }

    /// The score of a member.
    pub async fn score(&self, member: impl IntoBytes) -> Result<Option<f64>, Error> {
        self.0.run("zscore", [member.into_bytes()]).await?.optional_number()
    }

    /// The number of members before one.
    pub async fn rank(&self, member: impl IntoBytes) -> Result<Option<u64>, Error> {
        self.0.run("zrank", [member.into_bytes()]).await?.optional_number()
    }

    /// The number of members after one.
    pub async fn rank_from_highest(&self, member: impl IntoBytes) -> Result<Option<u64>, Error> {
        self.0.run("zrevrank", [member.into_bytes()]).await?.optional_number()
    }

    /// Removes a member. Returns whether it was there.
    pub async fn remove(&self, member: impl IntoBytes) -> Result<bool, Error> {
        Ok(self.0.run("zrem", [member.into_bytes()]).await?.is_one())
    }

    /// The number of members.
    pub async fn len(&self) -> Result<u64, Error> {
        self.0.run("zcard", []).await?.number()
    }

    /// Whether it has no members.
    pub async fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.len().await? == 0)
    }

    /// The members of some ranks, which count from the lowest score.
    pub async fn lowest(&self, ranks: Range<u64>) -> Result<Vec<(Bytes, f64)>, Error> {
        scored(self.0.ranks("zrange", ranks, &["WITHSCORES".into()]).await?)
    }

    /// The members of some ranks, which count from the highest score.
    pub async fn highest(&self, ranks: Range<u64>) -> Result<Vec<(Bytes, f64)>, Error> {
        scored(self.0.ranks("zrevrange", ranks, &["WITHSCORES".into()]).await?)
    }

    /// The first members with a score in a range, at most `limit`.
    pub async fn by_score(
        &self,
        scores: impl RangeBounds<f64>,
        limit: u64,
    ) -> Result<Vec<(Bytes, f64)>, Error> {
        let [low, high] = bounds(&scores);
        scored(
            self.0
                .run("zrangebyscore", [low, high, "WITHSCORES".into(), "LIMIT".into(), text(0), index(limit)])
                .await?,
        )
    }

    /// The number of members with a score in a range.
    pub async fn count(&self, scores: impl RangeBounds<f64>) -> Result<u64, Error> {
        self.0.run("zcount", bounds(&scores)).await?.number()
    }

    /// Takes the member with the lowest score. Across a cut in a quorum bucket, two callers may get the same one.
    pub async fn pop_lowest(&self) -> Result<Option<(Bytes, f64)>, Error> {
        Ok(scored(self.0.run("zpopmin", []).await?)?.pop())
    }

    /// As [`SortedSet::pop_lowest`], for the highest score.
    pub async fn pop_highest(&self) -> Result<Option<(Bytes, f64)>, Error> {
        Ok(scored(self.0.run("zpopmax", []).await?)?.pop())
    }

    /// About `count` members from a cursor on, in no order. The first cursor is 0.
    pub async fn scan(&self, cursor: u64, count: usize) -> Result<Page<(Bytes, f64)>, Error> {
        let (reply, next) = self.0.scan("zscan", cursor, count).await?;
        Ok(Page { items: scored(reply)?, next })
    }
}

fn scored(reply: Reply) -> Result<Vec<(Bytes, f64)>, Error> {
    reply.pairs().into_iter().map(|(member, score)| Ok((member, parse(Some(score))?))).collect()
}

fn bounds(scores: &impl RangeBounds<f64>) -> [Bytes; 2] {
    [(scores.start_bound(), "-inf"), (scores.end_bound(), "+inf")].map(|(bound, end)| match bound {
        Bound::Included(score) => text(score),
        Bound::Excluded(score) => format!("({score}").into(),
        Bound::Unbounded => end.into(),
    })
}
