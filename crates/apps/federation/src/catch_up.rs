//! Learns the names that other clusters have decided, and compares them again and again.
//!
//! This cluster follows the log of each other one, so the cost of a return grows with the names that it has missed. Behind that cursor,
//! a second one goes slowly round the log. Any name that it finds missing or different is a fault.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use slipring_model::Error;
use slipring_names::acceptor::{Claim, Record};
use slipring_names::{Member, Request, Response, Step};
use slipring_tasks::join_all;

use crate::federation::Federation;
use crate::limits::BACKGROUND_NAMES_MAX;
use crate::log::{self, fingerprint};
use crate::message::{self, Answer, Listed, Question};
use crate::state::State;
use crate::store::outdated;

impl Federation {
    /// Some pages of this cluster's present life, up to the page `until`, or to the end.
    pub(crate) async fn list_own(&self, from: u64, until: Option<u64>) -> Result<Listed, Error> {
        let (_, progress) = self.store.load().await?.ok_or_else(outdated)?;
        let end = until.unwrap_or(progress.pages);
        let select = |_, record: &Record| Some(record.decided().map(fingerprint));
        let (entries, next) = log::read(&self.store, from.max(progress.first_page)..end, select).await?;
        Ok(Listed { names: entries.into_iter().map(|entry| (entry.name, entry.detail)).collect(), next, end })
    }

    /// Learns some pages of a member's log from `from` on. Returns the next page, and whether more follow. With `is_again`, this
    /// cluster must have all their names already.
    pub(crate) async fn learn(
        &self,
        state: &Arc<State>,
        (member, from): (Member, u64),
        is_again: bool,
    ) -> Result<(u64, bool), Error> {
        let remote = self.proposals.remotes.get(state.seat(), member);
        let Answer::Listed(Listed { names, next, end }) = remote.ask(0, &Question::List { from }).await?
        else {
            return Err(message::unexpected());
        };
        // The last pages may be new to this cluster, although the first ones are not.
        let is_again = is_again && state.place.learned.get(&member).is_some_and(|learned| next <= *learned);
        let (names, theirs): (Vec<Bytes>, Vec<Option<u64>>) = names.into_iter().unzip();
        let own = log::records(&self.store, &names, |record| record.decided().map(fingerprint)).await?;
        if is_again {
            self.proposals.metrics.compared.inc_by(names.len() as u64);
        }
        let pairs = names.into_iter().zip(own.into_iter().zip(theirs));
        let differing: Vec<_> =
            pairs.filter(|(_, (own, theirs))| theirs.is_some() && own != theirs).collect();
        let repairs = stream::iter(differing).map(|(name, (own, _))| async move {
            match own {
                None => self.fetch(state, member, name, is_again).await,
                Some(_) => self.reconcile(state, name).await,
            }
        });
        repairs.buffer_unordered(BACKGROUND_NAMES_MAX).try_collect::<()>().await?;
        Ok((next, next < end))
    }

    async fn fetch(&self, state: &State, member: Member, name: Bytes, is_fault: bool) -> Result<(), Error> {
        let claim = self.decision_of(state, member, &name).await.flatten().ok_or_else(no_answer)?;
        if is_fault {
            self.note_difference("missing", &name);
        }
        let request = Request { epoch: state.epoch(), step: Step::Learn(claim) };
        self.proposals
            .vote_queues
            .ask(state.seat(), state.place.member, (name, request))
            .await
            .ok_or_else(no_answer)?;
        self.proposals.metrics.caught_up.inc();
        Ok(())
    }

    /// Ends a disagreement about a name. The value of the majority wins. If all answer and none has a majority, the oldest wins.
    async fn reconcile(&self, state: &State, name: Bytes) -> Result<(), Error> {
        self.note_difference("value", &name);
        let members: Vec<Member> = state.roster().members.all().collect();
        let answers = join_all(members.iter().map(|member| self.decision_of(state, *member, &name))).await;
        let mut holders = BTreeMap::<u64, (usize, &Claim)>::new();
        for claim in answers.iter().flatten().flatten() {
            holders.entry(fingerprint(claim)).or_insert((0, claim)).0 += 1;
        }
        let of_majority = holders.values().find(|(count, _)| 2 * count > members.len());
        let oldest = holders.values().min_by_key(|(_, claim)| (claim.at_ms, claim.request));
        match of_majority.or(oldest.filter(|_| answers.iter().all(Option::is_some))) {
            Some((_, winner)) => self.store.overrule(state.seat(), name, Claim::clone(winner)).await,
            // The next round of the comparison tries again.
            None => Ok(()),
        }
    }

    /// The decision that a member knows. `None` if it does not answer.
    async fn decision_of(&self, state: &State, member: Member, name: &Bytes) -> Option<Option<Claim>> {
        let request = Request { epoch: state.epoch(), step: Step::Read };
        match self.proposals.vote_queues.ask(state.seat(), member, (name.clone(), request)).await? {
            Response::Decided(claim) => Some(Some(claim)),
            _ => Some(None),
        }
    }

    fn note_difference(&self, kind: &'static str, name: &[u8]) {
        static LIMIT: slipring_tasks::LogLimit = slipring_tasks::LogLimit::new();
        self.proposals.metrics.count_difference(kind);
        if LIMIT.admit().is_some() {
            let name = format!("{:.200}", name.escape_ascii().to_string());
            tracing::error!(
                name,
                kind,
                "clusters differ in a decided name, so one of them has lost data; it is being repaired"
            );
        }
    }
}

fn no_answer() -> Error {
    Error::unavailable("a cluster does not answer")
}
