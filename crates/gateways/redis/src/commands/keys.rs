//! Commands for keys of any type. A service brings most of them.

use futures::future::BoxFuture;
use slipring_resp::{Command, decimal};

use super::row::{Row, family, row};
use super::{argument, help_row, number};
use crate::reply::error_text;
use crate::session::Handler::{Now, Wait};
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
        DIFFERS | NOSCRIPT | CONNECTION | ALL_SHARDS | MINIMUM,
        Now(wait),
        ("3.0.0", "Returns at once the number of replicas, without the coordinator, that have every write."),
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

/// The reply to a write comes after its acknowledgements, so none are outstanding when WAIT runs.
fn wait(session: &mut Session, command: &Command) {
    if number(session, command, 1).is_none() {
        return;
    }
    match decimal(&argument(command, 2)) {
        None => return session.writer.error("ERR timeout is not an integer or out of range"),
        Some(..0) => return session.writer.error("ERR timeout is negative"),
        Some(_) => {}
    }
    let layout = session.node.layout();
    let replicas = layout.replicas(session.bucket, slipring_model::PartitionId(0)).len() as u8;
    let quorum = layout.buckets().get(&session.bucket).map(|entry| entry.policy.quorum(replicas));
    let usual = quorum.map_or(1, |quorum| quorum.w);
    let acks = session.choices.fewest_write_acks.map_or(usual, |fewest| fewest.min(usual));
    session.writer.integer(i64::from(acks) - 1);
}
