//! Reads the applied entries of a log by revisions, in pieces.

use std::time::Duration;

use slipring_model::{Error, ErrorKind};
use slipring_raft::{Body, Entry};

use crate::replica::{Replica, ReplicaContext};

/// One piece covers at most this many bytes of the log, or a single entry.
const PIECE_BYTES: u64 = 1024 * 1024;
/// The pause between two pieces, so that a search through the log leaves the replica to its writers.
pub(super) const REST: Duration = Duration::from_millis(2);

/// The first entries with changes after a revision.
pub(super) fn entries_after(
    replica: &mut Replica,
    ctx: &ReplicaContext<'_>,
    revision: u64,
) -> Result<Vec<Entry>, Error> {
    let log = replica.raft.log();
    let Some(last) = log.last_up_to(revision) else {
        ctx.shard.host.metrics.watches_gone.inc();
        let oldest = log.at(log.base().index).map_or(0, |(_, totals)| totals.revision);
        let message = format!(
            "the changes after revision {revision} have left the log, which begins after revision {oldest}; read the keys \
             again, and watch from the current revision"
        );
        return Err(Error::new(ErrorKind::Conflict, message));
    };
    Ok(entries_from(replica, ctx, last + 1))
}

/// The first applied entries from an index on.
pub(super) fn entries_from(replica: &mut Replica, ctx: &ReplicaContext<'_>, first: u64) -> Vec<Entry> {
    let last = replica.raft.log().run_end(first, PIECE_BYTES).min(replica.raft.applied().0.index);
    (first..=last).map_while(|index| replica.entry(ctx, index)).collect()
}

pub(super) fn changes_of(entry: &Entry) -> &[u8] {
    if let Body::Changes { changes, .. } = &entry.body { changes } else { &[] }
}

pub(super) fn no_leader() -> Error {
    Error::unavailable("the shard has no leader that this node reaches; try again, and see `slipring status`")
}
