//! Commands for keys of any type. A service brings most of them.

use futures::future::BoxFuture;
use slipring_model::bucket::Durability;
use slipring_resp::Command;

use super::row::{Row, family, row};
use super::{argument, help_row, run_keyless};
use crate::executor::keyless;
use crate::executor::message::WriteAcks;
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
        DIFFERS | CONNECTION | ALL_SHARDS | MINIMUM,
        Now(|session, command| run_keyless(session, command, keyless::wait)),
        ("3.0.0", "Returns at once the number of replicas, without the coordinator, that have every write."),
    ),
    row(
        "waitaof",
        "numlocal numreplicas timeout",
        DIFFERS | CONNECTION | ALL_SHARDS | MINIMUM,
        Now(|session, command| run_keyless(session, command, keyless::wait_for_disks)),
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

impl keyless::Context for Session {
    fn now_ms(&self) -> u64 {
        self.node.wall_ms()
    }

    fn write_acks(&self) -> WriteAcks {
        let layout = self.node.layout();
        let Some(entry) = layout.buckets().get(&self.bucket) else { return WriteAcks::default() };
        let replicas = layout.replicas(self.bucket, slipring_model::PartitionId(0)).len() as u8;
        let usual = entry.policy.quorum(replicas).w;
        let acks = self.choices.fewest_write_acks.map_or(usual, |fewest| fewest.min(usual));
        WriteAcks {
            other_replicas: acks.saturating_sub(1),
            are_synced: entry.policy.durability == Durability::Fsync,
        }
    }
}
