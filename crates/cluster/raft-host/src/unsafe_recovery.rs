//! Unsafe recovery: a shard that can never elect a leader again gets a new first voter, the replica with the most data.
//!
//! That is so if the operator has given up half of its voters, if one of two has lost its log, if no voter with all records is
//! left, or if too many of the voters that this replica knows have left the shard. In all other cases the shard waits, because a
//! replica that is away may have acknowledged writes.
//!
//! Invariant: every node that is not given up must answer first. The voters that one replica knows may be out of date.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::{Error, NodeId};
use slipring_raft::{EntryId, Member};
use slipring_replica::View;
use slipring_ring::NodeState;
use slipring_tasks::try_join_all;
use slipring_wire::OwnShard;

use crate::message::Body;
use crate::replica::Replica;
use crate::shard::{Report, Shard};

const PATIENCE: Duration = Duration::from_millis(900);

/// Takes the shard over, if it needs an unsafe recovery and this node has the most data.
pub(crate) async fn attempt(shard: Arc<Shard>) -> Result<(), Error> {
    let (host, view) = (&shard.host, shard.host.local.view());
    let (me, Some(before)) = (host.local.me, shard.candidate()) else { return Ok(()) };
    let is_stranded =
        matches!(*shard.report.lock(), Report::Open { is_stranded: true, .. }) && before.0.is_whole;
    // After a split, the halves recover themselves.
    if shard.lineage.has_split()
        || !host.local.peering.may_serve()
        || !is_stranded && !may_lack_voters(&shard, &view)
    {
        return Ok(());
    }
    let question = Body::Report { epoch: view.epoch() };
    let others = view.layout.nodes().keys().filter(|node| **node != me && !is_lost(&view, **node));
    let asked = others.map(async |node| {
        let answer =
            host.ask::<(EntryId, Option<(OwnShard, u64)>)>((*node, shard.id), &question, PATIENCE).await;
        answer.map(|(heard, candidate)| (heard, candidate.map(|candidate| (*node, candidate))))
    });
    let own = (shard.heard(), Some((me, before.clone())));
    let (heard, all): (Vec<EntryId>, Vec<_>) = try_join_all(asked).await?.into_iter().chain([own]).unzip();
    let all: Vec<_> = all.into_iter().flatten().collect();
    // A replica that was away may count on voters that have left the shard since.
    let has_replica = |member: &Member| all.iter().any(|(node, _)| *node == member.node);
    let is_stranded = is_stranded
        || can_lead(&before.0)
            && !shard.with(|replica, _| Ok(replica.raft.log().voters().is_quorum(has_replica)))?;
    let unsafe_recovery =
        all.iter().max_by_key(|(node, (own, last_term))| (own.is_whole, *last_term, own.last, *node));
    let may_go_on = |(node, (own, _)): &(NodeId, (OwnShard, u64))| {
        can_lead(own) && (!is_stranded || own.leader == Some(*node))
    };
    if unsafe_recovery.map(|(node, _)| *node) != Some(me) || all.iter().any(may_go_on) {
        return Ok(());
    }
    let highest = |of: fn(&OwnShard) -> u64| all.iter().map(|(_, (own, _))| of(own)).max().unwrap_or(0);
    let beyond = EntryId {
        term: heard.iter().map(|id| id.term).fold(highest(|own| own.term), u64::max),
        index: heard.iter().map(|id| id.index).fold(highest(|own| own.last), u64::max),
    };
    // A leader may appear during the questions, or during the flush.
    let check_leaderless = |replica: &Replica| {
        let is_unchanged = replica.raft.log().last() == EntryId { term: before.1, index: before.0.last };
        if is_unchanged && shard.leader().is_none() && !replica.has_split() {
            Ok(())
        } else {
            Err(Error::unavailable("the shard has a leader"))
        }
    };
    shard.with(|replica, ctx| check_leaderless(replica).and_then(|()| replica.commit_alone(ctx)))?;
    // The new log cannot repeat the changes that are only in memory.
    host.local.stores.make_durable().await?;
    shard.with(|replica, ctx| {
        check_leaderless(replica)?;
        tracing::error!(
            bucket = %ctx.bucket.name,
            shard = shard.id.number,
            "a shard has lost its majority for good, and goes on with the copy of this node"
        );
        replica.take_over_alone(ctx, beyond, highest(|own| own.revision))
    })
}

pub(crate) fn is_lost(view: &View, node: NodeId) -> bool {
    view.layout.nodes().get(&node).is_none_or(|entry| entry.role.state == NodeState::Lost)
}

fn can_lead(own: &OwnShard) -> bool {
    own.is_voter && own.is_whole
}

/// Whether the layout explains a shard without any voter: half of its replicas are given up, or this node has the only one.
fn may_lack_voters(shard: &Shard, view: &View) -> bool {
    let Some(holders) = shard.id.holders(&view.layout) else { return false };
    let left: Vec<NodeId> =
        holders.replicas.iter().map(|replica| replica.node).filter(|node| !is_lost(view, *node)).collect();
    2 * left.len() <= holders.replicas.len() || left == [shard.host.local.me]
}
