//! The invariants of Raft for the replicas of shards, checked after every tick.
//!
//! A term has one leader, and that leader has every committed entry. Equal applied indexes mean equal terms and revisions.
//! The term and the applied index of a replica never fall within its life, unless a power loss takes unsynced writes,
//! or a disk fails to store the last commit index.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014), figure 3.2.

use std::collections::BTreeMap;

use slipring_model::NodeId;
use slipring_node::OwnShard;

use crate::journal::Journal;
use crate::violation::Violation;

/// The state of one replica at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    /// Its number, plus the number of shards. So a half differs from its parent.
    shard: u8,
    node: NodeId,
    life: u64,
    term: u64,
    leader: Option<NodeId>,
    is_voter: bool,
    is_whole: bool,
    last: u64,
    commit: u64,
    applied: u64,
    applied_term: u64,
    revision: u64,
}

/// The facts that later views must agree with.
#[derive(Default)]
pub(crate) struct ShardViews {
    /// The last view of each host and shard.
    last: BTreeMap<(usize, u8), View>,
    /// The applied index of each host and shard before it last rose.
    applied_before: BTreeMap<(usize, u8), u64>,
    /// The leader of each shard and term.
    leaders: BTreeMap<(u8, u64), NodeId>,
    /// The term and the revision of each shard and applied index.
    entries: BTreeMap<(u8, u64), (u64, u64)>,
    /// The highest index that was seen committed in each shard and term.
    commits: BTreeMap<(u8, u64), u64>,
}

impl View {
    pub(crate) fn of(node: NodeId, own: &OwnShard, shards: u8) -> Self {
        let OwnShard {
            shard,
            life,
            term,
            leader,
            is_voter,
            is_whole,
            last,
            commit,
            applied,
            applied_term,
            revision,
            ..
        } = *own;
        Self {
            shard: shards + shard,
            node,
            life,
            term,
            leader,
            is_voter,
            is_whole,
            last,
            commit,
            applied,
            applied_term,
            revision,
        }
    }

    /// The part of the view that the story of a run tells.
    fn role(&self) -> (u64, u64, Option<NodeId>, bool, bool) {
        (self.life, self.term, self.leader, self.is_voter, self.is_whole)
    }
}

impl ShardViews {
    /// Checks a host's view of a shard against all earlier ones.
    pub(crate) fn note(&mut self, host: usize, view: View, journal: &Journal) -> Result<(), Violation> {
        let before = self.last.insert((host, view.shard), view);
        if before == Some(view) {
            return Ok(());
        }
        let applied_before = before.filter(|before| before.life == view.life).map(|before| before.applied);
        if applied_before != Some(view.applied) {
            self.applied_before.insert((host, view.shard), applied_before.unwrap_or(0));
        }
        if before.is_none_or(|before| before.role() != view.role()) {
            journal.note(format_args!("host {host}: {view:?}"));
        }
        if before.is_some_and(|before| before.life != view.life) {
            journal.count("new lives of replicas", 1);
        }
        if view.leader.is_some() && !self.leaders.contains_key(&(view.shard, view.term)) {
            journal.count("leaders elected", 1);
        }
        let broken = self.broken_rule(before, view);
        broken
            .map_or(Ok(()), |rule| Err(Violation::new("shards", format!("host {host} has {view:?}: {rule}"))))
    }

    /// Forgets the progress of a host that has lost its power.
    pub(crate) fn lose_unsynced(&mut self, host: usize) {
        self.last.retain(|(other, _), _| *other != host);
    }

    /// Forgets the last rise of each applied index of a host. Its earlier progress and its terms must stay.
    pub(crate) fn lose_commit_index(&mut self, host: usize) {
        for (replica, view) in self.last.range_mut((host, 0)..(host + 1, 0)) {
            view.applied = self.applied_before.get(replica).copied().unwrap_or(0);
        }
    }

    fn broken_rule(&mut self, before: Option<View>, view: View) -> Option<String> {
        let View { shard, term, applied, .. } = view;
        if let Some(before) = before.filter(|before| before.life == view.life)
            && (term < before.term || applied < before.applied)
        {
            return Some(format!("it went back from {before:?}"));
        }
        if let Some(leader) = view.leader {
            let first = *self.leaders.entry((shard, term)).or_insert(leader);
            if first != leader {
                return Some(format!("{} leads this term", first.short()));
            }
        }
        let committed = self.commits.range((shard, 0)..(shard, term)).map(|(_, index)| *index).max();
        if view.leader == Some(view.node) && committed.is_some_and(|index| view.last < index) {
            return Some(format!("earlier terms have committed {committed:?}"));
        }
        let entry = (view.applied_term, view.revision);
        // An heir shows the begin of its log before that is on disk, and leads only afterwards.
        if view.leader.is_some() {
            let commit = self.commits.entry((shard, term)).or_default();
            *commit = view.commit.max(*commit);
            self.entries.entry((shard, applied)).or_insert(entry);
        }
        let first = *self.entries.get(&(shard, applied))?;
        (first != entry).then(|| format!("another replica had the term and revision {first:?} at this index"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);

    fn leader() -> View {
        let (last, commit, applied) = (9, 8, 7);
        View { node: A, leader: Some(A), term: 2, last, commit, applied, applied_term: 2, ..View::default() }
    }

    /// Whether a view of a host may follow that of the leader on host 0.
    fn may_follow(host: usize, view: View) -> bool {
        let (mut views, journal) = (ShardViews::default(), Journal::default());
        views.note(0, leader(), &journal).and_then(|()| views.note(host, view, &journal)).is_ok()
    }

    #[test]
    fn second_leader_needs_a_later_term_and_all_commits() {
        let second = View { node: B, leader: Some(B), ..leader() };
        assert!(!may_follow(1, second));
        assert!(may_follow(1, View { term: 3, last: 8, ..second }));
        assert!(!may_follow(1, View { term: 3, last: 7, ..second }));
    }

    #[test]
    fn replica_goes_back_only_in_a_new_life() {
        let follower = View { leader: None, ..leader() };
        assert!(!may_follow(0, View { applied: 0, ..follower }));
        assert!(!may_follow(0, View { term: 1, ..follower }));
        assert!(may_follow(0, View { life: 1, term: 0, applied: 0, ..follower }));
    }

    #[test]
    fn failed_disk_takes_back_only_the_last_step() {
        let may_return_at = |applied| {
            let (mut views, journal) = (ShardViews::default(), Journal::default());
            for applied in [3, 5, 7, 7] {
                assert!(views.note(0, View { applied, ..leader() }, &journal).is_ok());
            }
            views.lose_commit_index(0);
            views.note(0, View { applied, ..leader() }, &journal).is_ok()
        };
        assert_eq!([4, 5, 7].map(may_return_at), [false, true, true]);
    }

    #[test]
    fn replicas_agree_on_each_applied_index() {
        let follower = View { node: B, ..leader() };
        assert!(may_follow(1, follower));
        assert!(!may_follow(1, View { applied_term: 1, ..follower }));
        assert!(!may_follow(1, View { revision: 5, ..follower }));
    }
}
