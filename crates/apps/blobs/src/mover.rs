//! Gives an extent other shards. This one way serves repair, drain, balance and a change of the code.
//!
//! It notes the plan in the record, reads the content, writes the new shards, and switches the record. The old shards stay until then.

use slipring_catalog::erasure::Plan;
use slipring_catalog::{Coding, ExtentId, Request, Shard};
use slipring_model::{Error, ErrorKind};

use crate::catalog::Records;
use crate::error::CallError;
use crate::fetcher::Fetcher;
use crate::message::Purpose;
use crate::sender::Sender;

/// The share of the processors that a move gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// A client waits.
    Full,
    /// The extent lacks redundancy.
    Urgent,
    Relaxed,
}

pub(crate) async fn run(
    records: &Records,
    (extent, old): (ExtentId, &Coding),
    plan: &Plan,
    purpose: Purpose,
    pace: Pace,
) -> Result<(), CallError> {
    let offered =
        Sender::offer(records, extent, plan, purpose, old.content.bytes / plan.code.data() as u64).await;
    let sender = offered.map_err(|mut refusals| refusals.swap_remove(0).1)?;
    let planned = sender.planned();
    records
        .try_call(Request::Plan { extent, present: old.ids().collect(), planned: planned.clone() })
        .await?;
    match write(records, (extent, old), sender, pace).await {
        Ok(coding) => {
            let count = planned.len() as u64;
            records.switch(extent, planned, coding).await?;
            records.host.metrics.rebuilt.inc_by(count);
            Ok(())
        }
        Err(error) => {
            // Only this task could switch to these shards, and it never will.
            records
                .host
                .peers
                .remove(records.bucket, planned.into_iter().map(|shard| (extent, shard)).collect())
                .await;
            Err(error.into())
        }
    }
}

async fn write(
    records: &Records,
    (extent, old): (ExtentId, &Coding),
    mut sender: Sender,
    pace: Pace,
) -> Result<Coding, Error> {
    let (mut fetcher, mut next) = (Fetcher::new(records, extent, old.clone()), 0);
    while next < old.content.chunks() {
        let (chunks, _) = fetcher.chunks(next..old.content.chunks()).await?;
        next += chunks.len();
        // A batch ends with a chunk, so each chunk is taken whole.
        let mut encode =
            || chunks.iter().filter_map(|chunk| sender.encoder.push(&mut &chunk[..])).collect::<Vec<_>>();
        let batches = match pace {
            Pace::Full => encode(),
            _ => records.host.node.in_background(pace == Pace::Urgent, encode).await,
        };
        for batch in batches {
            sender.shards.send(batch, false).await?.pop().map_or(Ok(()), Err)?;
        }
    }
    let (table, targets) = sender.finish().await?;
    let (content, code, parity) = (table.content(), table.shape.code, table.parity());
    // New shards must fit those that stay.
    if content != old.content || code == old.code && parity != old.parity {
        return Err(Error::new(
            ErrorKind::Corrupt,
            "the rebuilt shards differ from their record; please report this bug",
        ));
    }
    let mut shards = Vec::new();
    for (index, target) in targets.into_iter().enumerate() {
        match target {
            Some(target) => {
                shards.push(target.failure.map_or(Ok(Shard { id: target.id, is_damaged: false }), Err)?)
            }
            None => shards.extend(old.shards.get(index)),
        }
    }
    Ok(Coding { content, code, parity, shards })
}
