//! A transaction as a client writes it: conditions, and two lists of operations.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_service::IntoBytes;

/// The most conditions of a transaction, and the most operations in each of its two lists.
pub const LIST_ITEMS_MAX: usize = 1024;

/// A transaction with conditions. Its keys may be in any shards of one bucket.
///
/// ```
/// use slipring_coordination::txn::{Condition, Operation, Txn};
///
/// let claim = Txn::new()
///     .when(Condition::absent("name:ada"))
///     .then(Operation::put("name:ada", "7"))
///     .then(Operation::add("users", 1))
///     .otherwise(Operation::get("name:ada"));
/// assert_eq!(claim.then.len(), 2);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The conditions. They see the keys as they were before the transaction.
    pub conditions: Vec<Condition>,
    /// The operations that run if all conditions hold. Each sees the changes of those before it.
    pub then: Vec<Operation>,
    /// The operations that run if a condition does not hold.
    pub otherwise: Vec<Operation>,
}

/// A condition on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The key.
    pub key: Bytes,
    /// The test that the key must pass.
    pub test: Test,
}

/// A test of a key. Peers exchange it, so new variants must come at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Test {
    /// The key has this value.
    Equals(Bytes),
    /// The key has a value.
    Exists,
    /// The key has no value.
    Absent,
    /// The last write of the key has this revision. A key without a value has revision 0.
    Revision(u64),
}

/// An operation on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The key.
    pub key: Bytes,
    /// The action on the key.
    pub action: Action,
}

/// The action of an operation. Peers exchange it, so new variants must come at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Action {
    /// Reads the value.
    Get,
    /// Writes a value.
    Put {
        /// The value.
        value: Bytes,
        /// The time to live in milliseconds, above 0. Without it, the bucket's applies.
        ttl_ms: Option<u64>,
    },
    /// Deletes the value.
    Delete,
    /// Adds to an integer, and keeps its expiry. A missing value counts as 0.
    Add(i64),
}

impl Txn {
    /// A transaction without conditions and operations.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition.
    #[must_use]
    pub fn when(mut self, condition: Condition) -> Self {
        self.conditions.push(condition);
        self
    }

    /// Adds an operation that runs if all conditions hold.
    #[must_use]
    pub fn then(mut self, operation: Operation) -> Self {
        self.then.push(operation);
        self
    }

    /// Adds an operation that runs if a condition does not hold.
    #[must_use]
    pub fn otherwise(mut self, operation: Operation) -> Self {
        self.otherwise.push(operation);
        self
    }

    /// The operations of both branches.
    pub(crate) fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.then.iter().chain(&self.otherwise)
    }

    /// The key of each condition and operation.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let of_conditions = self.conditions.iter().map(|condition| &condition.key);
        of_conditions.chain(self.operations().map(|operation| &operation.key))
    }
}

impl Condition {
    /// The key has this value.
    pub fn equals(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self { key: key.into_bytes(), test: Test::Equals(value.into_bytes()) }
    }

    /// The key has a value.
    pub fn exists(key: impl IntoBytes) -> Self {
        Self { key: key.into_bytes(), test: Test::Exists }
    }

    /// The key has no value.
    pub fn absent(key: impl IntoBytes) -> Self {
        Self { key: key.into_bytes(), test: Test::Absent }
    }

    /// The last write of the key has this revision. A key without a value has revision 0.
    pub fn revision(key: impl IntoBytes, revision: u64) -> Self {
        Self { key: key.into_bytes(), test: Test::Revision(revision) }
    }
}

impl Operation {
    /// Reads a value with its revision.
    pub fn get(key: impl IntoBytes) -> Self {
        Self { key: key.into_bytes(), action: Action::Get }
    }

    /// Writes a value. It expires after the bucket's time to live, if the bucket has one.
    pub fn put(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self { key: key.into_bytes(), action: Action::Put { value: value.into_bytes(), ttl_ms: None } }
    }

    /// Writes a value that expires after `ttl`, which is at least a millisecond.
    pub fn put_for(key: impl IntoBytes, value: impl IntoBytes, ttl: Duration) -> Self {
        let ttl_ms = Some(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        Self { key: key.into_bytes(), action: Action::Put { value: value.into_bytes(), ttl_ms } }
    }

    /// Deletes a value.
    pub fn delete(key: impl IntoBytes) -> Self {
        Self { key: key.into_bytes(), action: Action::Delete }
    }

    /// Adds to an integer. A missing value counts as 0.
    pub fn add(key: impl IntoBytes, delta: i64) -> Self {
        Self { key: key.into_bytes(), action: Action::Add(delta) }
    }
}
