//! Requests on a whole shard: its revision, and the deletion of its keys.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Position};
use tokio::sync::oneshot;

use crate::job::{Task, unknown};
use crate::message::{Chore, Tally};
use crate::shard::Shard;

/// The protocol level from which leaders know [`Chore::RevisionOf`].
const REVISION_OF_LEVEL: u8 = 13;

/// The current revision. The leader that answers has applied every acknowledged write.
pub(crate) async fn revision(shard: &Shard) -> Result<u64, Error> {
    Ok(run(shard, Chore::Revision).await?.revision)
}

/// The revision from which a transaction watches the key with this name. An expiry before the call is no later change.
pub(crate) async fn revision_of(shard: &Shard, name: Bytes) -> Result<u64, Error> {
    let is_known = shard.site.local.view().level >= REVISION_OF_LEVEL;
    let chore = if is_known { Chore::RevisionOf(name) } else { Chore::Revision };
    Ok(run(shard, chore).await?.revision)
}

/// Deletes the keys of a range of a shard, page by page. Adds their number to `deleted`.
pub(crate) async fn clear(
    shard: &Shard,
    range: RangeInclusive<Position>,
    deleted: &mut u64,
) -> Result<(), Error> {
    let mut next = Some(*range.start());
    while let Some(from) = next {
        let tally = run(shard, Chore::Clear { from, to: *range.end() }).await.map_err(|error| {
            let message =
                format!("{}; some keys may be gone and others left: clear the bucket again", error.message);
            Error::new(ErrorKind::OutcomeUnknown, message)
        })?;
        *deleted += tally.deleted;
        next = tally.next.filter(|next| *next > from);
    }
    Ok(())
}

pub(crate) async fn run(shard: &Shard, chore: Chore) -> Result<Tally, Error> {
    let ((client, answer), local) = (oneshot::channel(), &shard.site.local);
    shard.submit(
        Task::Chore { chore, tally: Tally::default(), client: Some(client) },
        local.now().after(local.timeouts.request),
    );
    answer.await.map_err(|_| unknown())?
}
