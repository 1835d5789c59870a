//! Handles for hashes, sets, sorted sets and lists. They use the same keys as Redis clients do.
//!
//! ```
//! use slipring::prelude::*;
//!
//! # async fn example(folder: &std::path::Path) -> Result<(), Box<dyn std::error::Error>> {
//! # let node = Node::builder(folder).start().await?;
//! let bucket = node.bucket("default")?;
//! let ada = bucket.hash("user:ada");
//! ada.set("mail", "ada@example.org").await?;
//! assert_eq!(ada.add("logins", 1).await?, 1);
//!
//! let scores = bucket.sorted_set("scores");
//! scores.insert_all([("ada", 7.0), ("grace", 9.5)]).await?;
//! assert_eq!(scores.highest(0..1).await?, [("grace".into(), 9.5)]);
//! # node.shutdown().await?;
//! # Ok(())
//! # }
//! # let folder = tempfile::tempdir().unwrap();
//! # tokio::runtime::Runtime::new().unwrap().block_on(example(folder.path())).unwrap();
//! ```
//!
//! A key without a value is an empty collection. [`Bucket::delete`] deletes a whole one.
//!
//! # Errors
//! Each method fails with `Invalid` if its key has another kind, if its reply would have more than 72 MiB, or if the bucket has no
//! such collections: lists need a strong bucket. Nothing is done then. The other errors are those of [`Bucket`].

#![expect(clippy::missing_errors_doc, reason = "the module says them once")]

mod hash;
mod list;
mod set;
mod sorted_set;

use std::ops::Range;
use std::str::FromStr;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};

pub use hash::Hash;
pub use list::List;
pub use set::Set;
pub use sorted_set::SortedSet;

use crate::Bucket;

/// A part of a collection. A scan has each member that stays from its first page to its last one.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The members.
    pub items: Vec<T>,
    /// The cursor of the next page. `None` after the last one.
    pub next: Option<u64>,
}

impl Bucket {
    /// The hash at a key.
    #[must_use]
    pub fn hash(&self, key: impl Into<Bytes>) -> Hash {
        Hash(self.key(key))
    }

    /// The set at a key. [`Bucket::set`] writes a string.
    #[must_use]
    pub fn members(&self, key: impl Into<Bytes>) -> Set {
        Set(self.key(key))
    }

    /// The sorted set at a key.
    #[must_use]
    pub fn sorted_set(&self, key: impl Into<Bytes>) -> SortedSet {
        SortedSet(self.key(key))
    }

    /// The list at a key of this bucket, which must be strong.
    #[must_use]
    pub fn list(&self, key: impl Into<Bytes>) -> List {
        List(self.key(key))
    }

    fn key(&self, key: impl Into<Bytes>) -> Key {
        Key { bucket: self.clone(), key: key.into() }
    }
}

#[derive(Clone)]
struct Key {
    bucket: Bucket,
    key: Bytes,
}

/// The values in the reply of a command.
struct Reply(Vec<Option<Bytes>>);

impl Key {
    async fn run(&self, command: &'static str, arguments: impl Into<Vec<Bytes>>) -> Result<Reply, Error> {
        let words = [command.into(), self.key.clone()].into_iter().chain(arguments.into()).collect();
        slipring_redis::run_command(&self.bucket.node, self.bucket.id, words, self.bucket.options)
            .await
            .map(Reply)
    }

    /// Runs a command that counts some of its arguments. Without any, the count is 0.
    async fn count(&self, command: &'static str, arguments: Vec<Bytes>) -> Result<u64, Error> {
        if arguments.is_empty() { Ok(0) } else { self.run(command, arguments).await?.number() }
    }

    /// Runs a command on the members of some ranks.
    async fn ranks(&self, command: &'static str, ranks: Range<u64>, more: &[Bytes]) -> Result<Reply, Error> {
        let Some(last) = ranks.end.checked_sub(1) else { return Ok(Reply(Vec::new())) };
        self.run(command, [&[ranks.start, last].map(index), more].concat()).await
    }

    async fn scan(
        &self,
        command: &'static str,
        cursor: u64,
        count: usize,
    ) -> Result<(Reply, Option<u64>), Error> {
        let mut values = self
            .run(command, [text(cursor), "COUNT".into(), index(count.max(1) as u64)])
            .await?
            .0
            .into_iter();
        let next: u64 = parse(values.next().flatten())?;
        Ok((Reply(values.collect()), (next > 0).then_some(next)))
    }
}

impl Reply {
    /// The last value.
    fn value(mut self) -> Option<Bytes> {
        self.0.pop().flatten()
    }

    fn number<N: FromStr>(self) -> Result<N, Error> {
        parse(self.value())
    }

    fn optional_number<N: FromStr>(self) -> Result<Option<N>, Error> {
        self.value().map(|value| parse(Some(value))).transpose()
    }

    fn is_one(&self) -> bool {
        self.0 == [Some("1".into())]
    }

    fn all(self) -> Vec<Bytes> {
        self.0.into_iter().flatten().collect()
    }

    fn pairs(self) -> Vec<(Bytes, Bytes)> {
        let mut values = self.0.into_iter().flatten();
        std::iter::from_fn(|| values.next().zip(values.next())).collect()
    }
}

fn text(number: impl ToString) -> Bytes {
    number.to_string().into()
}

fn index(rank: u64) -> Bytes {
    text(rank.min(i64::MAX as u64))
}

fn parse<N: FromStr>(value: Option<Bytes>) -> Result<N, Error> {
    let number = value.and_then(|value| str::from_utf8(&value).ok()?.parse().ok());
    number.ok_or_else(|| {
        Error::new(ErrorKind::Internal, "the reply of a command has no number; please report this bug")
    })
}
