//! Starts the transactions of this node's clients, alone or in [groups](crate::group), and answers them.

use std::sync::Arc;

use futures::future::OptionFuture;
use slipring_model::ErrorKind;
use slipring_requests::Pipeline;

use super::attempt::{Committed, host_of};
use super::run::Transaction;
use crate::group::{Group, Lane, Member};
use crate::load::Counted;
use crate::shard::{BucketShards, Shard};

/// Runs the first requests of a pipeline, and then resumes the others.
pub(crate) fn begin(shards: BucketShards, pipeline: Box<Pipeline>) {
    let local = &host_of(&shards).local;
    let is_hurried = pipeline.timeout() < local.timeouts.request;
    let (member, lane) = Member::new(pipeline, shards.len() as u8, local.now());
    let lane = lane.filter(|_| !is_hurried);
    if let Some(lane) = lane {
        let mut coordinated = first_of(&shards).coordinated.lock();
        if let Some(waiting) = coordinated.lanes.get_mut(&lane) {
            return waiting.push(member);
        }
        coordinated.lanes.insert(lane, Vec::new());
    }
    spawn(&shards, Group::of(member), lane);
}

/// Starts the requests that have waited too long in their lanes.
pub(super) fn start_impatient(shards: &BucketShards) {
    let now = host_of(shards).local.now();
    let mut coordinated = first_of(shards).coordinated.lock();
    let lanes = coordinated.lanes.values_mut();
    let late: Vec<Member> =
        lanes.flat_map(|waiting| waiting.extract_if(.., |member| member.is_impatient(now))).collect();
    drop(coordinated);
    late.into_iter().for_each(|member| spawn(shards, Group::of(member), None));
}

/// Runs a group, and then those that gather in its lane.
fn spawn(shards: &BucketShards, group: Group, lane: Option<Lane>) {
    let tasks = &host_of(shards).local.peering.tasks;
    let shards = Arc::clone(shards);
    tasks.spawn("transaction across shards", async move {
        let (mut next, mut committed) = (Some(group), None);
        while let Some(group) = next {
            // The next group asks for its locks right behind the steps that free them.
            let finishing = OptionFuture::from(committed.map(Committed::finish));
            let (_, (own, left)) = futures::join!(finishing, run(&shards, group));
            committed = own;
            next = lane.and_then(|lane| next_in(&shards, lane, left));
        }
        OptionFuture::from(committed.map(Committed::finish)).await;
    });
}

/// The next group of a lane. Its members that the last group has not reached come first.
fn next_in(shards: &BucketShards, lane: Lane, left: Vec<Member>) -> Option<Group> {
    let mut coordinated = first_of(shards).coordinated.lock();
    let waiting = coordinated.lanes.entry(lane).or_default();
    waiting.splice(..0, left);
    let group = Group::take(waiting);
    if group.is_none() {
        coordinated.lanes.remove(&lane);
    }
    group
}

/// Returns the transaction if its participants must still store their writes, and the members that have not run.
async fn run(shards: &BucketShards, mut group: Group) -> (Option<Committed>, Vec<Member>) {
    let host = host_of(shards);
    let deadline = group.pipelines().map(Pipeline::deadline).min().unwrap_or_default();
    let mut transaction =
        Transaction::new(shards, deadline, group.pipelines().map(Pipeline::epoch).min().unwrap_or(0));
    transaction.is_hurried =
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
            return (None, Vec::new());
        }
        Err(error) => (Err(error), None),
    };

    let (commands, left) = group.answer(host.requests(), &result);
    first_of(shards).load.add(Counted::Spanning, commands);
    (committed, left)
}

fn first_of(shards: &BucketShards) -> &Shard {
    shards.first().expect("a bucket has a shard")
}
