//! Fetches pages of records from the leader, one at a time. The leader's background budget sets the pace.

use std::ops::RangeInclusive;
use std::sync::Arc;

use slipring_model::{Error, Position, limits};
use slipring_replica::Class;

use crate::message::{Body, Page};
use crate::shard::Shard;

/// The time limit for a page, in request timeouts.
const PAGE_TIMEOUTS: u32 = 4;

/// Fetches pages whenever the replica lacks records, until the shard ends.
pub(crate) async fn run(shard: Arc<Shard>) {
    while !shard.has_ended() {
        shard.wake_filler.notified().await;
        // After a failure, the next tick begins again.
        while make_durable(&shard).await.is_ok() && fetch(&shard).await == Ok(true) {}
    }
}

/// Reads a page for another replica.
pub(crate) async fn serve(
    shard: Arc<Shard>,
    range: RangeInclusive<Position>,
    applied: u64,
) -> Result<Page, Error> {
    let local = &shard.host.local;
    local.peering.check_may_serve()?;
    let page = local.stores.budget.run(Class::Asked, || {
        shard.with(|replica, ctx| replica.page(ctx, range, applied, limits::PAGE_RECORDS_MAX))
    });
    let late = |_| Error::unavailable("other background work came first; ask again");
    tokio::time::timeout(local.timeouts.request * PAGE_TIMEOUTS, page).await.map_err(late)?
}

/// Makes the records durable if the replica waits for that, as before its log begins again.
async fn make_durable(shard: &Shard) -> Result<(), Error> {
    let Some(applied) = shard.with(|replica, _| replica.state_to_make_durable())? else { return Ok(()) };
    shard.host.local.stores.make_durable().await?;
    shard.with(|replica, _| {
        replica.note_durable(applied);
        Ok(())
    })
}

/// Returns whether a page was stored.
async fn fetch(shard: &Shard) -> Result<bool, Error> {
    let host = &shard.host;
    let Some((leader, range, applied)) = shard.with(|replica, ctx| Ok(replica.begin_page(ctx)))? else {
        return Ok(false);
    };
    let question = Body::Page { from: *range.start(), to: *range.end(), applied };
    let page = host
        .ask::<Page>((leader, shard.id), &question, host.local.timeouts.request * PAGE_TIMEOUTS)
        .await
        .ok();
    let bytes: usize =
        page.iter().flat_map(|page| &page.records).map(|(name, record)| name.len() + record.len()).sum();
    let is_stored = shard.with(|replica, ctx| Ok(replica.end_page(ctx, &range, page)))?;
    if is_stored {
        host.metrics.pages.inc();
        host.metrics.page_bytes.inc_by(bytes as u64);
    }
    // The replica applies the entries that have waited for the page.
    tokio::task::yield_now().await;
    Ok(is_stored)
}
