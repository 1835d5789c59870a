//! Keeps the transactions of this node alive at their leaders, and finishes those whose coordinator has fallen silent.
//!
//! Any node may take these steps, at any time and more than once. So no client's node is needed to free a key.

use std::mem::take;
use std::ops::RangeInclusive;
use std::sync::Arc;

use slipring_model::{Error, Position};
use slipring_service::ledger::TransactionId;
use slipring_tasks::join_all;

use super::attempt::host_of;
use super::shard_at;
use crate::coordinated::Orphan;
use crate::forward::find_leader;
use crate::message::Body;
use crate::queues::Event;
use crate::replica::overlap;
use crate::shard::{BucketShards, Shard, latest};
use crate::step::{Action, Notice, Step, StepAnswer};

/// Tells the leaders which transactions still run, and finishes those of silent nodes.
pub(super) fn tick(shards: &BucketShards) {
    for shard in shards.iter() {
        let mut coordinated = shard.coordinated.lock();
        let notice = Notice {
            running: coordinated.running.iter().copied().collect(),
            finished: take(&mut coordinated.finished),
        };
        let orphans = take(&mut coordinated.orphans);
        drop(coordinated);
        if !notice.running.is_empty() || !notice.finished.is_empty() {
            if shard.leader().is_none() {
                find_leader(shard);
            }
            shard.tell_leader(Event::Transactions(notice.clone()), &Body::Transactions(notice));
        }
        for (id, orphan) in orphans {
            let own = *shard.id.range().start();
            shard
                .host
                .local
                .peering
                .tasks
                .spawn("end of a transaction", settle(Arc::clone(shards), id, own, orphan));
        }
    }
}

/// Lets the participants of a committed transaction store their writes, and then frees its decision. Returns the number of flushed keys.
pub(super) async fn finish(
    shards: &BucketShards,
    id: TransactionId,
    anchor: Position,
    participants: &[RangeInclusive<Position>],
    mut time_ms: u64,
) -> u64 {
    let end = Step::new(id, time_ms, Action::End { commits: true });
    let mut left = participants.to_vec();
    let mut is_complete = true;
    let mut all_deleted = 0;
    while !left.is_empty() {
        let ranges = take(&mut left);
        let takes_part =
            |shard: &&Arc<Shard>| ranges.iter().any(|range| overlap(Some(shard.id.range()), range).is_some());
        let ending: Vec<&Arc<Shard>> = latest(shards).iter().filter(takes_part).collect();
        let answers = join_all(ending.iter().map(|shard| send(shard, end.clone())).collect::<Vec<_>>()).await;
        for (shard, answer) in ending.into_iter().zip(answers) {
            match answer {
                Ok(StepAnswer::Done { time_ms: stored_ms, deleted }) => {
                    time_ms = time_ms.max(stored_ms);
                    all_deleted += deleted;
                }
                Err(error) if error.is_shard_split() => left.push(shard.id.range()),
                _ => is_complete = false,
            }
        }
    }
    if is_complete {
        shard_at(latest(shards), anchor).coordinated.lock().finished.push((id, time_ms));
    }
    all_deleted
}

/// Finishes a transaction whose coordinator is silent. After a failure, the leader reports the orphan again.
async fn settle(shards: BucketShards, id: TransactionId, own: Position, orphan: Orphan) {
    match orphan {
        Orphan::Committed { time_ms, participants } => {
            _ = finish(&shards, id, own, &participants, time_ms).await
        }
        Orphan::Prepared { anchor } => {
            let end = match send(shard_at(&shards, anchor), Step::new(id, 0, Action::Inquire)).await {
                Ok(StepAnswer::Done { time_ms, .. }) => Step::new(id, time_ms, Action::End { commits: true }),
                Ok(StepAnswer::Aborted) => Step::new(id, 0, Action::End { commits: false }),
                _ => return,
            };
            if send(shard_at(&shards, own), end).await.is_ok() {
                host_of(&shards).metrics.transactions_settled.inc();
            }
        }
    }
}

fn send(shard: &Shard, step: Step) -> impl Future<Output = Result<StepAnswer, Error>> + use<> {
    let local = &shard.host.local;
    step.send(shard, local.now().after(local.timeouts.request), local.routing.load().epoch())
}
