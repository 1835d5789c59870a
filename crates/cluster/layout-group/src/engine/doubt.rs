//! A member whose log is a copy. Its original may have acknowledged later entries, and may have voted in later terms.
//!
//! So the member first asks the other voters for their votes and last entries. Each committed entry is on one of them if all answer,
//! or if those that are no copies are a majority. Until then it follows no leader, because a deposed one could commit with it.
//!
//! Invariant: the member helps no candidate whose log ends before the latest of those entries, itself included.

use std::time::Duration;

use openraft::raft::{VoteRequest, VoteResponse};
use slipring_model::NodeId;
use slipring_tasks::join_all;

use crate::engine::group::{Doubt, Group};
use crate::engine::machine::Machine;
use crate::engine::messages::{Answer, Call};
use crate::engine::types::{Types, Vote};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// A request that no member with a log grants, and that changes nothing. Its answer has the member's vote and last entry.
fn question<M: Machine>() -> VoteRequest<Types<M>> {
    VoteRequest::new(Vote::new(0, 0), None)
}

impl<M: Machine> Group<M> {
    /// Whether this member is a copy that does not vote yet.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        *self.doubt.lock() != Doubt::Settled
    }

    /// The answer to a call that this member must not carry out yet.
    pub(crate) async fn refuse_in_doubt(&self, call: &Call<M>) -> Option<Answer<M>> {
        let doubt = *self.doubt.lock();
        let is_allowed = match (doubt, call) {
            (Doubt::Settled, _) | (_, Call::Greet | Call::Propose { .. }) => true,
            (Doubt::Bounded { last, .. }, Call::Vote(rpc) | Call::PreVote(rpc)) => rpc.last_log_id >= last,
            (Doubt::Bounded { leader, .. }, Call::Append(rpc)) => Some(rpc.vote) >= leader,
            (Doubt::Bounded { leader, .. }, Call::Snapshot { vote, .. }) => Some(*vote) >= leader,
            (Doubt::Unbounded, _) | (_, Call::Transfer(_)) => false,
        };
        if is_allowed {
            return None;
        }
        Some(
            self.raft
                .pre_vote(question())
                .await
                .map_or_else(|error| Answer::Failed(error.to_string()), Answer::InDoubt),
        )
    }

    /// Polls the other voters until this member's log has every committed entry, or the member ends.
    pub async fn settle_doubt(&self, me: NodeId) {
        while self.is_in_doubt() && !self.has_ended() {
            if *self.doubt.lock() == Doubt::Unbounded {
                let doubt = self.poll(me).await;
                *self.doubt.lock() = doubt;
            }
            let doubt = *self.doubt.lock();
            if let Doubt::Bounded { last, .. } = doubt
                && self.raft.pre_vote(question()).await.is_ok_and(|own| own.last_log_id >= last)
            {
                *self.doubt.lock() = Doubt::Settled;
                self.raft.runtime_config().elect(true);
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn poll(&self, me: NodeId) -> Doubt {
        let voters = self.status().voters;
        let others = || voters.iter().filter(|voter| **voter != me);
        let asked =
            others().map(|voter| self.peers.call(*voter, Call::<M>::PreVote(question()), POLL_TIMEOUT));
        let mut logs: Vec<VoteResponse<Types<M>>> = Vec::new();
        let mut originals = 0;
        for answer in join_all(asked).await {
            match answer {
                Ok(Answer::Vote(log)) => {
                    originals += 1;
                    logs.push(log);
                }
                Ok(Answer::InDoubt(log)) => logs.push(log),
                _ => {}
            }
        }
        if logs.len() < others().count() && originals <= voters.len() / 2 {
            return Doubt::Unbounded;
        }
        let leaders = logs.iter().map(|log| log.vote).filter(|vote| vote.committed);
        Doubt::Bounded {
            last: logs.iter().filter_map(|log| log.last_log_id).max(),
            leader: leaders.max_by_key(|vote| vote.leader_id),
        }
    }
}
