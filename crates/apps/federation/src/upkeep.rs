//! The background work. Every node follows the document and keeps its links. The leader of the bucket's shard does the rest, as leader_tasks
//! that run side by side, so that a cluster that is away holds up no other.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use slipring_model::Error;
use slipring_names::Member;
use slipring_names::acceptor::{Claim, RESERVED, Record};
use slipring_tasks::{coarse_sleep, join_all};
use tokio::time::{Instant, timeout};

use crate::federation::Federation;
use crate::limits::{BACKGROUND_NAMES_MAX, DECISION_TIME, INTERVAL};
use crate::log;
use crate::metrics::Incident;
use crate::state::{Standing, State};
use crate::store::outdated;
use crate::sweep::Sweep;

/// The delay between two rounds through the log of another cluster.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(30);

impl Federation {
    /// Runs until the node stops.
    pub(crate) async fn keep_up(self: Arc<Self>) {
        let mut copies = self.store.copies();
        let leader_tasks = async {
            loop {
                let seat = copies.borrow_and_update().as_ref().map(|state| state.seat());
                // The progress of a leader task belongs to one seat.
                tokio::select! {
                    () = self.run_leader_tasks(), if seat.is_some() => {}
                    _ = copies.wait_for(|now| now.as_ref().map(|state| state.seat()) != seat) => {}
                }
            }
        };
        tokio::join!(self.follow(), leader_tasks);
    }

    async fn follow(&self) {
        let metrics = &self.proposals.metrics;
        loop {
            if let Ok(loaded) = self.store.load().await {
                metrics.stored.set(loaded.map_or(0, |(_, progress)| progress.stored as i64));
                self.store.publish_exclusion().await;
            }
            let copy = self.store.copy();
            let voting = copy.as_ref().filter(|state| state.place.standing == Standing::Voting);
            metrics
                .clusters
                .set(copy.as_ref().map_or(1, |state| state.roster().members.all().count() as i64));
            // This also opens the links to new members.
            metrics.away.set(voting.map_or(0, |state| self.proposals.away(state).len() as i64));
            metrics.is_excluded.set((copy.is_some() && voting.is_none()).into());
            drop(timeout(INTERVAL, self.store.is_outdated.notified()).await);
        }
    }

    async fn run_leader_tasks(&self) {
        tokio::join!(
            self.keep_document(),
            self.finish(),
            self.submit(),
            self.catch_up(),
            self.compare(),
            self.end_changes()
        );
    }

    /// Waits for the next turn of a leader task, which comes at once if its last step has left work. Returns the document for it.
    async fn turn(&self, last: Result<bool, Error>) -> Arc<State> {
        let mut has_work = noted(last) == Some(true);
        loop {
            if !std::mem::take(&mut has_work) {
                coarse_sleep(INTERVAL).await;
            }
            if let Some(state) = self.store.copy().filter(|_| self.store.is_leader()) {
                return state;
            }
        }
    }

    async fn voting_turn(&self, mut last: Result<bool, Error>) -> Arc<State> {
        loop {
            let state = self.turn(std::mem::replace(&mut last, Ok(false))).await;
            if state.place.standing == Standing::Voting {
                return state;
            }
        }
    }

    async fn keep_document(&self) {
        let mut last = Ok(false);
        loop {
            let state = self.turn(last).await;
            last = self.update_document(&state).await.map(|()| false);
        }
    }

    async fn update_document(&self, state: &Arc<State>) -> Result<(), Error> {
        let (seat, region) = (state.seat(), self.store.region());
        let others = state.others().filter(|member| state.is_linked(seat, *member));
        let seen: Vec<_> = others
            .map(|member| (member, self.proposals.remotes.get(seat, member).seen.load(Relaxed)))
            .collect();
        let update = |state: &mut State| {
            if state.issuer.is_some() {
                state.follow_authority(self.node());
            }
            if !region.is_empty() {
                state.region.clone_from(&region);
            }
            for (member, logged) in &seen {
                let known = state.place.seen.entry(*member).or_default();
                *known = (*known).max(*logged);
            }
        };
        self.store.update_as(seat, update).await?;
        if state.place.standing == Standing::Removed && state.place.is_leaving {
            return self.stand_alone(state).await;
        }
        // The proposer of the next roster may have died before it adopted the decision.
        if let Some(decided) = self.store.record(&state.roster().next_name()).await?.decided() {
            self.adopt(state, decided).await?;
        }
        self.resume_join(state).await
    }

    async fn end_changes(&self) {
        let (mut last, mut sweep) = (Ok(false), Sweep::default());
        loop {
            let state = self.voting_turn(last).await;
            last = self.sweep(&state, &mut sweep).await;
        }
    }

    /// Decides the names of proposers that have died. It leaves each proposer at least one interval.
    async fn finish(&self) {
        let (mut last, mut ripe) = (Ok(false), 0);
        loop {
            let state = self.voting_turn(last).await;
            last = async {
                let (_, progress) = self.store.load().await?.ok_or_else(outdated)?;
                let from = state.finished.max(progress.first_page);
                let (next, count) = self.decide_pages(&state, from..ripe, Record::reserved, true).await?;
                self.proposals.metrics.finished.inc_by(count);
                self.store.update_as(state.seat(), |state| state.finished = state.finished.max(next)).await?;
                if next < ripe {
                    return Ok(true);
                }
                ripe = self.store.seal().await?.pages;
                Ok(false)
            }
            .await;
        }
    }

    /// Submits the names that this cluster had before it joined.
    async fn submit(&self) {
        let mut last = Ok(false);
        loop {
            let state = self.voting_turn(last).await;
            last = async {
                let Some(from) = state.submitted else { return Ok(false) };
                let end = self.store.load().await?.ok_or_else(outdated)?.1.first_page;
                let (next, _) = self.decide_pages(&state, from..end, Record::unsubmitted, false).await?;
                self.store
                    .update_as(state.seat(), |state| state.submitted = (next < end).then_some(next))
                    .await?;
                Ok(next < end)
            }
            .await;
        }
    }

    /// Decides the names on some pages that have such a claim. Returns the next page, and the number of those names.
    async fn decide_pages(
        &self,
        state: &Arc<State>,
        pages: Range<u64>,
        claim_of: fn(&Record) -> Option<&Claim>,
        takes_rosters: bool,
    ) -> Result<(u64, u64), Error> {
        let (mut entries, next) =
            log::read(&self.store, pages, |_, record| claim_of(record).map(drop)).await?;
        entries.retain(|entry| takes_rosters || !entry.name.starts_with(RESERVED));
        let count = entries.len() as u64;
        let decisions = stream::iter(entries).map(|entry| async move {
            // The claims of all names may be large together, so each is read when it is needed.
            let Some(claim) = claim_of(&self.store.record(&entry.name).await?).cloned() else {
                return Ok(());
            };
            self.proposals.decide(state, &entry.name, claim, Instant::now() + DECISION_TIME).await?;
            // The cursor passes only names that this cluster has stored.
            self.store.record(&entry.name).await?.decided().map(drop).ok_or_else(outdated)
        });
        decisions.buffer_unordered(BACKGROUND_NAMES_MAX).try_collect::<()>().await?;
        Ok((next, count))
    }

    async fn catch_up(&self) {
        let mut last = Ok(false);
        loop {
            let state = self.voting_turn(last).await;
            let steps = self.linked(&state).into_iter().map(|member| self.follow_log(&state, member));
            let steps: Vec<bool> = join_all(steps).await.into_iter().filter_map(noted).collect();
            last = Ok(steps.contains(&true));
        }
    }

    async fn follow_log(&self, state: &Arc<State>, member: Member) -> Result<bool, Error> {
        let from = state.place.learned.get(&member).copied().unwrap_or(0);
        let (next, has_more) = self.learn(state, (member, from), false).await?;
        if next > from {
            self.store.update_as(state.seat(), |state| _ = state.place.learned.insert(member, next)).await?;
        }
        Ok(has_more)
    }

    /// Compares a few pages with each cluster in each interval.
    async fn compare(&self) {
        let mut cursors = BTreeMap::<Member, (u64, Instant)>::new();
        loop {
            let state = self.voting_turn(Ok(false)).await;
            cursors.retain(|member, _| state.roster().has(*member));
            for member in self.linked(&state) {
                let (from, due) =
                    *cursors.entry(member).or_insert_with(|| (0, Instant::now() + COMPARISON_INTERVAL));
                if due <= Instant::now()
                    && let Some((next, has_more)) = noted(self.learn(&state, (member, from), true).await)
                {
                    cursors.insert(
                        member,
                        if has_more { (next, due) } else { (0, Instant::now() + COMPARISON_INTERVAL) },
                    );
                }
            }
        }
    }

    fn linked(&self, state: &State) -> Vec<Member> {
        state.others().filter(|member| self.proposals.is_linked(state.seat(), *member)).collect()
    }
}

/// The result of a leader task's step. A failure goes to the log and the metrics.
fn noted<T>(step: Result<T, Error>) -> Option<T> {
    step.inspect_err(|error| Incident::BackgroundTask.note(&error.message)).ok()
}
