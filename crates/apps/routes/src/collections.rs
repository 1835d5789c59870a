//! Handles for hashes, sets, sorted sets and lists, on a node of this process or on the nearest cluster.

#![expect(clippy::missing_errors_doc, reason = "the library's module says them once")]

mod hash;
#[cfg(feature = "http")]
pub(crate) mod http;
mod list;
#[cfg(feature = "http")]
mod remote;
mod set;
mod sorted_set;

use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind};
use slipring_node::{CallOptions, Node};

pub use hash::Hash;
pub use list::List;
pub use set::Set;
pub use sorted_set::SortedSet;

use crate::target::Target;

/// A part of a collection. A scan has each member that stays from its first page to its last one.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The members.
    pub items: Vec<T>,
    /// The cursor of the next page. `None` after the last one.
    pub next: Option<u64>,
}

/// The key of a handle.
#[derive(Clone, Debug)]
pub struct Key(Place);

#[derive(Clone, Debug)]
enum Place {
    Local(Target),
    #[cfg(feature = "http")]
    Remote(crate::regions::RemoteBucket, Bytes),
}

/// The values in the reply of a command.
struct Reply(Vec<Option<Bytes>>);

impl Key {
    /// A key that a node of this process serves.
    #[must_use]
    pub fn local(node: &Node, bucket: BucketId, key: Bytes, options: CallOptions) -> Self {
        Self(Place::Local(Target { options, ..Target::new(node, bucket, key) }))
    }

    async fn run(&self, command: &'static str, arguments: impl Into<Vec<Bytes>>) -> Result<Reply, Error> {
        let arguments = arguments.into();
        let reply = match &self.0 {
            Place::Local(Target { node, bucket, key, options }) => {
                let words = [command.into(), key.clone()].into_iter().chain(arguments).collect();
                slipring_redis::run_command(node, *bucket, words, *options, Duration::MAX).await?
            }
            #[cfg(feature = "http")]
            Place::Remote(bucket, key) => {
                bucket.run_command(remote::effect(command), command, key, &arguments).await?
            }
        };
        slipring_redis::reply_values(&reply).map(Reply).map_err(|text| Error::new(ErrorKind::Invalid, text))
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
