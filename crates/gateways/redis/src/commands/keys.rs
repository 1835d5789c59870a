//! Commands for keys of any type. A service brings most of them.

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_formats::resp::{Command, decimal};

use super::row::{Row, family, row};
use super::{NOT_INTEGER, argument, help_row};
use crate::executor::keyless::Context;
use crate::executor::message::WriteAcks;
use crate::reply::error_text;
use crate::session::Handler::{Anywhere, Wait};
use crate::session::Session;
use crate::spec::flags::{
    ALL_SHARDS, CONNECTION, DIFFERS, KEYSPACE, MINIMUM, NO_MULTI, NOSCRIPT, READONLY, VARYING,
};

pub(super) const ROWS: &[Row] = &[
    family("object", &[help_row(0, "6.2.0")], ("2.2.3", "Returns metadata of a value.")),
    row(
        "slipring.explain",
        "key",
        READONLY | KEYSPACE | NOSCRIPT | NO_MULTI | VARYING,
        Wait(explain),
        ("1.0.0", "Shows the partition of a key, and its copy on each replica."),
    ),
    row(
        "wait",
        "numreplicas timeout",
        DIFFERS | CONNECTION | ALL_SHARDS | MINIMUM,
        Anywhere(wait),
        ("3.0.0", "Returns at once the number of replicas, without the coordinator, that have every write."),
    ),
    row(
        "waitaof",
        "numlocal numreplicas timeout",
        DIFFERS | CONNECTION | ALL_SHARDS | MINIMUM,
        Anywhere(wait_for_disks),
        (
            "7.2.0",
            "Returns at once 1 and the number of WAIT if the bucket syncs each write, and otherwise two zeros.",
        ),
    ),
];

fn explain<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        match session.node.explain(session.bucket, &argument(command, 1)).await {
            Ok(explanation) => session.writer.verbatim(&explanation.to_string()),
            Err(error) => session.writer.error(error_text(&error)),
        }
    })
}

/// The reply to a write comes after its acknowledgements, so `WAIT` has nothing to wait for.
fn wait(context: &mut dyn Context, command: &[Bytes]) {
    let acks = context.write_acks();
    match decimal(&argument(command, 1)).ok_or(NOT_INTEGER).and_then(|_| check_timeout(&argument(command, 2)))
    {
        Ok(()) => context.writer().integer(acks.other_replicas.into()),
        Err(error) => context.writer().error(error),
    }
}

/// The policy of the bucket decides whether an acknowledged write is on the disks, so `WAITAOF` does not wait either.
fn wait_for_disks(context: &mut dyn Context, command: &[Bytes]) {
    let WriteAcks { other_replicas, are_synced } = context.write_acks();
    let writer = context.writer();
    let Some(local) = decimal(&argument(command, 1)) else { return writer.error(NOT_INTEGER) };
    if !(0..=1).contains(&local) {
        return writer.error("ERR value is out of range, value must between 0 and 1");
    }
    if decimal(&argument(command, 2)).is_none_or(|replicas| replicas < 0) {
        return writer.error("ERR value is out of range, must be positive");
    }
    if let Err(error) = check_timeout(&argument(command, 3)) {
        return writer.error(error);
    }
    if local == 1 && !are_synced {
        return writer.error("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.");
    }
    writer.array(2);
    writer.integer(are_synced.into());
    writer.integer(if are_synced { other_replicas.into() } else { 0 });
}

fn check_timeout(word: &[u8]) -> Result<(), &'static str> {
    match decimal(word) {
        None => Err("ERR timeout is not an integer or out of range"),
        Some(..0) => Err("ERR timeout is negative"),
        Some(_) => Ok(()),
    }
}
