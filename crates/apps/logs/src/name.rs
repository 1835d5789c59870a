//! The names of logs, and the permissions for each kind. For the rules of users, a log is a key of the bucket of logs.

use slipring_logstore::SYSTEM_PREFIX;
use slipring_model::{BucketId, Error, ErrorKind};
use slipring_node::Node;
use slipring_node::accounts::{Command, Demand, KeyUse, Right, check, current_caller};

use crate::limits::NAME_BYTES_MAX;
use crate::store::Store;

/// The log with the changes of the layout and of the users.
pub const CLUSTER_LOG: &str = "_cluster";
/// The log with the changes of a bucket has this text before the name of the bucket.
pub const BUCKET_LOG_PREFIX: &str = "_bucket.";

/// A name is part of paths and of an origin, so it needs no escape in either.
pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(is_allowed)
        && !name.starts_with(['.', '-'])
    {
        return Ok(());
    }
    Err(invalid(format!(
        "the name of a log has 1 to {NAME_BYTES_MAX} letters, digits, '.', '_' and '-', and begins with a letter or a digit"
    )))
}

pub(crate) fn check_append(store: &Store, name: &str) -> Result<(), Error> {
    if name.starts_with(SYSTEM_PREFIX) {
        return Err(invalid("only the cluster writes the logs that begin with '_', so choose another name"));
    }
    check(Right::Write, Some(bucket_of_rules(store)), &[(name.as_bytes(), KeyUse::WRITES)], &[])
}

/// The cluster's logs must not show more than their sources do.
pub(crate) fn check_read(store: &Store, name: &str) -> Result<(), Error> {
    if name == CLUSTER_LOG {
        return check(Right::Govern, None, &[], &[]);
    }
    check(Right::Read, Some(bucket_of_rules(store)), &[(name.as_bytes(), KeyUse::READS)], &[])?;
    let (Some(source), Some(caller)) = (name.strip_prefix(BUCKET_LOG_PREFIX), current_caller()) else {
        return Ok(());
    };
    let source = source_of_rules(store, source);
    check(Right::List, Some(source), &[], &[])?;
    if caller.is_free() || caller.sees_all(source, b"") {
        return Ok(());
    }
    let message =
        format!("the log names all keys of its bucket, and the user \"{}\" may see only some", caller.name());
    Err(Error::new(ErrorKind::Forbidden, message))
}

/// Checks that the caller may read the values of any type under a key, or under all keys.
pub(crate) fn check_values(bucket: BucketId, key: Option<&[u8]>) -> Result<(), Error> {
    let Some(caller) = current_caller().filter(|caller| !caller.is_free()) else { return Ok(()) };
    // With the empty key, the commands and the pattern for all keys must come from the same selector.
    let keys = &[(key.unwrap_or_default(), KeyUse::READS)];
    let command = Command { name: "dump", categories: &["keyspace", "read", "slow"], first: None };
    if (key.is_some() || caller.reads_all(bucket))
        && check(Right::Read, Some(bucket), keys, &[]).is_ok()
        && caller.check(&Demand { command, bucket: Some(bucket), keys, channels: &[] }).is_ok()
    {
        return Ok(());
    }
    let message = format!(
        "the values in a log need the permissions for GET and DUMP on {}, which the user \"{}\" lacks; see `slipring user list`",
        if key.is_some() { "the key" } else { "all keys of the bucket" },
        caller.name()
    );
    Err(Error::new(ErrorKind::Forbidden, message))
}

/// The bucket whose rules apply to the log of the bucket with this name.
pub(crate) fn source_of_rules(store: &Store, name: &str) -> BucketId {
    store.node.bucket_named(name).unwrap_or(NO_BUCKET)
}

pub(crate) fn not_strong(node: &Node, bucket: BucketId) -> Error {
    let name = node.layout().buckets().get(&bucket).map(|entry| entry.name.to_string()).unwrap_or_default();
    invalid(format!(
        "only a strong bucket can have a log of its changes, so run `slipring bucket convert {name} --preset strong` first"
    ))
}

/// No rule for certain buckets contains this one.
const NO_BUCKET: BucketId = BucketId(u32::MAX);

pub(crate) fn bucket_of_rules(store: &Store) -> BucketId {
    store.bucket().unwrap_or(NO_BUCKET)
}

pub(crate) fn invalid(problem: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Invalid, format!("{problem}; nothing was done"))
}
