//! Starts the transactions of this node's clients, alone or in [groups](crate::group), and answers them.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use slipring_model::ErrorKind;
use slipring_requests::Pipeline;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::attempt::{Committed, host_of};
use super::run::Transaction;
use crate::group::{Group, Member};
use crate::lanes::{Ended, LaneId};
use crate::load::Counted;
use crate::shard::{BucketShards, Shard};

/// A committed transaction keeps its keys at most this much longer to share an entry.
const END_DELAY_MAX: Duration = Duration::from_millis(10);

/// Runs the first requests of a pipeline, and then resumes the others.
pub(crate) fn begin(shards: BucketShards, pipeline: Box<Pipeline>) {
    let local = &host_of(&shards).local;
    let is_hurried = pipeline.timeout() < local.timeouts.request;
    let (member, may_wait) = Member::new(pipeline, shards.len() as u8, local.now());
    if is_hurried || !may_wait {
        return spawn(&shards, Group::of(member), None);
    }
    let entered = first_of(&shards).coordinated.lock().lanes.enter(member);
    if let Some((lane, member)) = entered {
        spawn(&shards, Group::of(member), Some(lane));
    }
}

/// Starts the requests that must wait no longer in their lanes.
pub(super) fn start_due(shards: &BucketShards) {
    let now = host_of(shards).local.now();
    let due = first_of(shards).coordinated.lock().lanes.take_due(now);
    for member in due {
        spawn(shards, Group::of(member), None);
    }
}

/// Runs a group, and then those that gather in its lane.
fn spawn(shards: &BucketShards, group: Group, lane: Option<LaneId>) {
    let tasks = &host_of(shards).local.peering.tasks;
    let shards = Arc::clone(shards);
    tasks.spawn("transaction across shards", async move {
        let (mut next, mut committed) = (Some(group), None);
        let mut last_keys = None;
        while let Some(group) = next {
            let keys = group.blind_keys();
            let is_apart = keys.as_ref().zip(last_keys).is_some_and(|(own, last)| own.is_disjoint(&last));
            last_keys = keys;
            let (before_votes, votes) = (is_apart && committed.is_some()).then(oneshot::channel).unzip();
            let finishing = OptionFuture::from(committed.map(|committed| finish(committed, votes)));
            let (_, (own, ended)) = futures::join!(finishing, run(&shards, group, before_votes));
            committed = own;
            next = lane.and_then(|lane| next_in(&shards, lane, ended));
        }
        OptionFuture::from(committed.map(Committed::finish)).await;
    });
}

/// Ends a transaction right before the next transaction of its lane asks for the same locks. If the next transaction needs other
/// keys, the end waits for its `votes` instead, so that each shard logs both in one entry.
async fn finish(committed: Committed, votes: Option<oneshot::Receiver<()>>) {
    if let Some(votes) = votes {
        // The next transaction may wait for a transaction of another node, which waits for these keys.
        let _is_late = timeout(END_DELAY_MAX, votes).await;
    }
    committed.finish().await;
}

fn next_in(shards: &BucketShards, lane: LaneId, ended: Ended<Member>) -> Option<Group> {
    let without_leader = shards.iter().filter(|shard| shard.leader().is_none());
    let leaderless = without_leader.fold(0, |all, shard| all | 1 << shard.id.number);
    let now = host_of(shards).local.now();
    Group::of_all(first_of(shards).coordinated.lock().lanes.advance(lane, ended, leaderless, now))
}

/// Returns the transaction if its participants must still store their writes.
async fn run(
    shards: &BucketShards,
    mut group: Group,
    before_votes: Option<oneshot::Sender<()>>,
) -> (Option<Committed>, Ended<Member>) {
    let host = host_of(shards);
    let deadline = group.pipelines().map(Pipeline::deadline).min().unwrap_or_default();
    let mut transaction =
        Transaction::new(shards, deadline, group.pipelines().map(Pipeline::epoch).min().unwrap_or(0));
    transaction.before_votes = before_votes;
    transaction.renewal.is_hurried =
        group.pipelines().any(|pipeline| pipeline.timeout() < host.local.timeouts.request);
    let result = transaction.run(&mut group).await;
    group.set_between_runs(false);
    if transaction.deadline > deadline {
        group.postpone(transaction.deadline);
    }
    let (result, committed) = match result {
        Ok(committed) => (Ok(()), committed.filter(Committed::has_participants)),
        Err(error) if group.is_shared() && error.kind != ErrorKind::OutcomeUnknown => {
            group.disband().for_each(|alone| spawn(shards, alone, None));
            return (None, Ended { ran: 0, left: Vec::new() });
        }
        Err(error) => (Err(error), None),
    };

    let (commands, ended) = group.answer(host.requests(), &result);
    first_of(shards).load.add(Counted::Spanning, commands);
    (committed, ended)
}

fn first_of(shards: &BucketShards) -> &Shard {
    shards.first().expect("a bucket has a shard")
}
