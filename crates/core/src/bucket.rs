//! The values of one bucket.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use slipring_apps::KV;
use slipring_apps::kv::{Condition, ExpireIf, Expiry, Request, Response};
use slipring_apps::txn::{self, Outcome, TXN, Txn};
use slipring_model::{BucketId, Error, ErrorKind, limits};
use slipring_node::{BucketWatch, CallOptions, Internals, Watch, WatchCursor, Watched};
use slipring_service::{IntoBytes, Service};
use slipring_tasks::try_join_all;

use crate::transaction::Transaction;

/// The most reads of one [`Bucket::get_many`] that are under way at once.
const CONCURRENT_READS_MAX: usize = 256;

/// A handle for one bucket. Clones refer to the same bucket.
///
/// Keys have at most 4096 bytes, and values at most 64 MiB. Every method fails with `Unavailable` if too few replicas can be
/// reached, and with `OutcomeUnknown` if a write may have happened.
#[derive(Clone)]
pub struct Bucket {
    pub(crate) node: slipring_node::Node,
    pub(crate) id: BucketId,
    pub(crate) options: CallOptions,
}

impl Bucket {
    pub(crate) fn new(node: slipring_node::Node, id: BucketId) -> Self {
        Self { node, id, options: CallOptions::default() }
    }

    fn is_strong(&self) -> bool {
        self.node.shard_count(self.node.layout().conversions().current_id(self.id)).is_some()
    }

    /// The same bucket with other options for each call, such as the number of acknowledgements.
    ///
    /// A call fails if its key has fewer copies. Nothing is done then. In a strong bucket, `read_acks: Some(1)` asks for local
    /// reads, which may be stale.
    ///
    /// ```
    /// # use slipring_core::prelude::*;
    /// async fn write_to_three(bucket: &Bucket) -> Result<(), Error> {
    ///     let safest = bucket.with(CallOptions { write_acks: Some(3), ..CallOptions::default() });
    ///     safest.set("key", "value").await
    /// }
    /// ```
    #[must_use]
    pub fn with(&self, options: CallOptions) -> Self {
        Self { options, ..self.clone() }
    }

    /// Runs one request of a service on a key. Requests of tasks that are ready at the same time share their messages and their
    /// writes to the disk.
    ///
    /// # Errors
    /// `Invalid` if the bucket belongs to another service, and those of every method.
    pub async fn call<S: Service>(
        &self,
        service: &'static S,
        key: impl IntoBytes,
        request: S::Request,
    ) -> Result<S::Response, Error> {
        Internals::of(&self.node)
            .call_with_ttl(service, self.id, key.into_bytes(), request, self.options, None)
            .await
    }

    /// Begins a transaction on keys with one hash tag, such as `{user:1}name` and `{user:1}mail`. In a strong bucket,
    /// it may use any keys.
    ///
    /// Its requests run together when [`Transaction::run`] is called: no other request comes between them, and each
    /// replica stores all their changes or none.
    ///
    /// ```
    /// # use slipring_core::prelude::*;
    /// async fn both<S: Service>(bucket: &Bucket, service: &'static S, request: S::Request) -> Result<[S::Response; 2], Error> {
    ///     let mut transaction = bucket.transaction();
    ///     let ada = transaction.add(service, "{team}ada".into(), request.clone());
    ///     let bob = transaction.add(service, "{team}bob".into(), request);
    ///     transaction.run();
    ///     Ok([ada.await?, bob.await?])
    /// }
    /// ```
    pub fn transaction(&self) -> Transaction {
        Transaction::new(self.node.transaction(self.id).with(self.options))
    }

    /// Runs a transaction with conditions on keys of a strong bucket.
    ///
    /// ```
    /// # use slipring_core::{Bucket, Error};
    /// use slipring_core::txn::{Condition, Operation, Txn};
    ///
    /// async fn claim(names: &Bucket) -> Result<bool, Error> {
    ///     let txn = Txn::new()
    ///         .when(Condition::absent("name:ada"))
    ///         .then(Operation::put("name:ada", "7"))
    ///         .then(Operation::add("users", 1));
    ///     Ok(names.txn(txn).await?.succeeded)
    /// }
    /// ```
    ///
    /// # Errors
    /// `Invalid` if the bucket is not strong, if the keys are in several shards, and for each [`txn::Refusal`]. Nothing was
    /// changed then. Also those of every method.
    pub async fn txn(&self, txn: Txn) -> Result<Outcome, Error> {
        let (key, request) = txn::Request::of(txn)?;
        Ok(self.call(&TXN, key, request).await??)
    }

    /// Watches a key or a prefix in a strong bucket.
    ///
    /// ```
    /// # use slipring_core::{Bucket, Error, Watched};
    /// # use slipring_core::txn::{Operation, Txn};
    /// async fn follow(config: &Bucket) -> Result<(), Error> {
    ///     let read = config.txn(Txn::new().then(Operation::get("limit"))).await?;
    ///     println!("{:?}", read.results);
    ///     let mut watch = config.watch(Watched::key("limit".into()).after(read.revision)).await?;
    ///     loop {
    ///         for change in watch.next().await? {
    ///             println!("{:?}", change.value);
    ///         }
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// `Invalid` if the bucket is not strong, or if a prefix covers several shards. `Unavailable` if the shard has no leader.
    pub async fn watch(&self, watched: Watched) -> Result<Watch, Error> {
        self.node.watch(self.id, watched).await
    }

    /// Watches a prefix in all shards of a strong bucket, after a cursor or from now on.
    ///
    /// # Errors
    /// Those of [`Bucket::watch`]. `Conflict` if the cursor is of another number of shards.
    pub async fn watch_all(
        &self,
        prefix: impl IntoBytes,
        after: Option<WatchCursor>,
    ) -> Result<BucketWatch, Error> {
        self.node.watch_all(self.id, prefix.into_bytes(), after).await
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    /// Those of every method.
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Bytes>, Error> {
        let response = self.call(&KV, key, Request::Get).await?;
        if response.is_of_queue() && self.is_strong() {
            return Err(refusal(&Response::OTHER_KIND));
        }
        match response.into_value() {
            Response::Value(found) => Ok(found.map(|found| found.value)),
            other => Err(refusal(&other)),
        }
    }

    /// Returns the values of several keys, in their order. The reads share their messages, but are not of one instant. For that, use
    /// [`Self::txn`].
    ///
    /// # Errors
    /// The first error of [`Self::get`].
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl IntoBytes>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        let keys: Vec<Bytes> = keys.into_iter().map(IntoBytes::into_bytes).collect();
        let mut values = Vec::with_capacity(keys.len());
        for keys in keys.chunks(CONCURRENT_READS_MAX) {
            let mut reads = Vec::with_capacity(keys.len());
            for key in keys {
                reads.push(self.get(key.clone()));
            }
            values.extend(try_join_all(reads).await?);
        }
        Ok(values)
    }

    /// Writes a value. It expires after the bucket's time to live, if the bucket has one.
    ///
    /// # Errors
    /// `Invalid` if the value is too large, and those of every method.
    pub async fn set(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<(), Error> {
        self.write(key.into_bytes(), value.into_bytes(), Expiry::Default, Condition::Always).await.map(drop)
    }

    /// Writes a value that expires after `ttl`.
    ///
    /// # Errors
    /// Those of [`Self::set`].
    pub async fn set_for(
        &self,
        key: impl IntoBytes,
        value: impl IntoBytes,
        ttl: Duration,
    ) -> Result<(), Error> {
        let value = value.into_bytes();
        let condition = Condition::Always;
        let set = |at| Request::Set {
            value,
            expiry: Expiry::At(at),
            condition,
            returns_previous: false,
            seen: None,
        };
        self.write_for(key.into_bytes(), ttl, set).await.map(drop)
    }

    /// Lets the value of a key expire after `ttl`, in place of its earlier TTL. Returns whether the key has a value.
    ///
    /// # Errors
    /// `Invalid` if the key is a collection, and those of every method.
    pub async fn expire(&self, key: impl IntoBytes, ttl: Duration) -> Result<bool, Error> {
        let only = ExpireIf { none: false, some: false, later: false, earlier: false };
        self.write_for(key.into_bytes(), ttl, |at| Request::Expire { at, only }).await
    }

    /// `request` gets the Unix millisecond at which the TTL ends. Returns whether it has written.
    async fn write_for(
        &self,
        key: Bytes,
        ttl: Duration,
        request: impl FnOnce(u64) -> Request,
    ) -> Result<bool, Error> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let start_ms = self.node.wall_ms();
        let request = request(start_ms.saturating_add(ttl_ms));
        let node = Internals::of(&self.node);
        match node.call_with_ttl(&KV, self.id, key, request, self.options, Some(start_ms)).await? {
            Response::Written { done, .. } => Ok(done),
            other => Err(refusal(&other)),
        }
    }

    /// Writes a value as [`Self::set`] does, and returns the previous one, as the coordinator saw it.
    ///
    /// # Errors
    /// Those of [`Self::set`].
    pub async fn replace(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<Option<Bytes>, Error> {
        let (value, expiry, condition) = (value.into_bytes(), Expiry::Default, Condition::Always);
        let request = Request::Set { value, expiry, condition, returns_previous: true, seen: None };
        match self.call(&KV, key, request).await? {
            Response::Written { previous, .. } => Ok(previous),
            other => Err(refusal(&other)),
        }
    }

    /// Writes a value as [`Self::set`] does, if the key has none. Returns whether it has written.
    ///
    /// Of several concurrent calls, exactly one writes if the bucket is strong. In other buckets, a failure may let several write.
    ///
    /// # Errors
    /// Those of [`Self::set`].
    pub async fn set_if_absent(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<bool, Error> {
        self.write(key.into_bytes(), value.into_bytes(), Expiry::Default, Condition::IfAbsent).await
    }

    /// Writes a value as [`Self::set`] does, if the key has the value `expected`. Returns whether it has written.
    ///
    /// Concurrent calls behave as those of [`Self::set_if_absent`].
    ///
    /// # Errors
    /// Those of [`Self::set`].
    pub async fn compare_and_set(
        &self,
        key: impl IntoBytes,
        expected: impl IntoBytes,
        value: impl IntoBytes,
    ) -> Result<bool, Error> {
        self.write(
            key.into_bytes(),
            value.into_bytes(),
            Expiry::Default,
            Condition::IfEquals(expected.into_bytes()),
        )
        .await
    }

    /// Deletes a value and returns it, as the coordinator saw it.
    ///
    /// # Errors
    /// Those of every method.
    pub async fn take(&self, key: impl IntoBytes) -> Result<Option<Bytes>, Error> {
        match self.call(&KV, key, Request::Take).await? {
            Response::Value(found) => Ok(found.map(|found| found.value)),
            other => Err(refusal(&other)),
        }
    }

    async fn write(
        &self,
        key: Bytes,
        value: Bytes,
        expiry: Expiry,
        condition: Condition,
    ) -> Result<bool, Error> {
        let request = Request::Set { value, expiry, condition, returns_previous: false, seen: None };
        match self.call(&KV, key, request).await? {
            Response::Written { done, .. } => Ok(done),
            other => Err(refusal(&other)),
        }
    }

    /// Deletes a value. Returns whether the key had one.
    ///
    /// # Errors
    /// Those of every method.
    pub async fn delete(&self, key: impl IntoBytes) -> Result<bool, Error> {
        match self.call(&KV, key, Request::Delete { seen: None }).await? {
            Response::Written { done, .. } => Ok(done),
            other => Err(refusal(&other)),
        }
    }

    /// Adds to an integer, and returns the sum. A missing value counts as 0. Concurrent additions through different nodes
    /// add up.
    ///
    /// # Errors
    /// `Invalid` if the value is not an integer or the sum exceeds 64 bits, and those of every method.
    pub async fn add(&self, key: impl IntoBytes, delta: i64) -> Result<i64, Error> {
        match self.call(&KV, key, Request::Add { delta }).await? {
            Response::Integer(sum) => Ok(sum),
            other => Err(refusal(&other)),
        }
    }

    /// Returns the value of a key, decoded from JSON.
    ///
    /// # Errors
    /// `Invalid` if the value is not JSON of this type, and those of every method.
    pub async fn get_json<T: DeserializeOwned>(&self, key: impl IntoBytes) -> Result<Option<T>, Error> {
        let Some(value) = self.get(key).await? else { return Ok(None) };
        let decoded = serde_json::from_slice(&value).map_err(|error| not_json("the value", &error))?;
        Ok(Some(decoded))
    }

    /// Writes a value as JSON.
    ///
    /// # Errors
    /// `Invalid` if the value has no JSON form, and those of [`Self::set`].
    pub async fn set_json<T: Serialize + Sync>(&self, key: impl IntoBytes, value: &T) -> Result<(), Error> {
        self.set(key, to_json(value)?).await
    }

    /// Writes a value as JSON that expires after `ttl`.
    ///
    /// # Errors
    /// Those of [`Self::set_json`].
    pub async fn set_json_for<T: Serialize + Sync>(
        &self,
        key: impl IntoBytes,
        value: &T,
        ttl: Duration,
    ) -> Result<(), Error> {
        self.set_for(key, to_json(value)?, ttl).await
    }
}

fn to_json(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value).map_err(|error| not_json("the new value", &error))
}

fn not_json(subject: &str, error: &serde_json::Error) -> Error {
    Error::new(ErrorKind::Invalid, format!("{subject} has no JSON form of this type: {error}"))
}

/// The error for a response that is no success.
fn refusal(response: &Response) -> Error {
    let message = match response {
        Response::TooLarge => format!("the value is larger than {} bytes", limits::VALUE_BYTES_MAX),
        Response::NotANumber => "the value is not a 64-bit integer".to_owned(),
        Response::Overflow => "the sum exceeds 64 bits".to_owned(),
        other if *other == Response::OTHER_KIND => {
            "the key is a hash, list, set, sorted set or stream, or a queue".to_owned()
        }
        other => format!("unexpected response {other:?}; please report this bug"),
    };
    Error::new(ErrorKind::Invalid, format!("{message}; nothing was changed"))
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bucket").field("id", &self.id).field("options", &self.options).finish_non_exhaustive()
    }
}
