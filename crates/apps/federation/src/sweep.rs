//! Ends a joint epoch: each name with a vote in a majority of the current members is brought to a majority of the next ones.
//!
//! Any member may do so, also several at once, because the roster after a sweep follows from the joint one.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use slipring_model::Error;
use slipring_names::acceptor::Seat;
use slipring_names::{Goal, Member};
use tokio::time::Instant;

use crate::federation::Federation;
use crate::limits::{BACKGROUND_NAMES_MAX, DECISION_TIME};
use crate::message::{self, Answer, Listed, Question};
use crate::roster::Roster;
use crate::state::State;
use crate::store::outdated;

/// The progress of a sweep. It survives errors, but not the node.
#[derive(Default)]
pub(crate) struct Sweep {
    epoch: u64,
    swept: BTreeSet<Member>,
    /// The member that is being swept, its next page, and the end of its log after it had raised its fence.
    at: Option<(Member, u64, u64)>,
}

impl Federation {
    /// Some pages with all names that have a vote here. This cluster must know the joint epoch.
    pub(crate) async fn list_for_sweep(&self, seat: Seat, from: u64) -> Result<Listed, Error> {
        // The fence rose with the document, so no vote of an earlier epoch comes after this page.
        self.store.seal().await?;
        let listed = self.list_own(from, None).await?;
        // The log of another life would hide the votes of this seat.
        let is_same = self.store.load().await?.is_some_and(|(state, _)| state.voting_seat() == Ok(seat));
        if is_same { Ok(listed) } else { Err(outdated()) }
    }

    /// Does one step of the sweep, if it is this cluster's turn. Returns whether more work waits.
    pub(crate) async fn sweep(&self, state: &Arc<State>, sweep: &mut Sweep) -> Result<bool, Error> {
        let (seat, members) = (state.seat(), &state.roster().members);
        let is_up = |member: &&Member| !self.proposals.is_away(seat, **member);
        // The first member that stays and answers does the work.
        if !members.is_joint()
            || members.current().intersection(members.next()).find(is_up) != Some(&seat.member)
        {
            return Ok(false);
        }
        if sweep.epoch != members.epoch() {
            *sweep = Sweep { epoch: members.epoch(), ..Sweep::default() };
        }
        if let Some(members) = members.after_sweep(&sweep.swept) {
            let roster = Roster { members, ..state.roster().clone() };
            return self.store.update_as(seat, |state| state.adopt(roster.clone())).await.map(|()| false);
        }
        let mut unswept = std::iter::once(&seat.member)
            .chain(members.current())
            .filter(|member| !sweep.swept.contains(member));
        let next = sweep.at.filter(|(member, ..)| is_up(&member));
        let Some((member, from, end)) =
            next.or_else(|| unswept.find(is_up).map(|member| (*member, 0, u64::MAX)))
        else {
            return Ok(false);
        };
        let listed = self.list_of(state, member, from).await?;
        let moves = stream::iter(listed.names).map(|(name, _)| async move {
            self.proposals.run(state, &name, Goal::Sweep, Instant::now() + DECISION_TIME).await.map(drop)
        });
        moves.buffer_unordered(BACKGROUND_NAMES_MAX).try_collect::<()>().await?;
        let end = end.min(listed.end);
        sweep.at = (listed.next < end).then_some((member, listed.next, end));
        if sweep.at.is_none() {
            sweep.swept.insert(member);
        }
        Ok(true)
    }

    async fn list_of(&self, state: &State, member: Member, from: u64) -> Result<Listed, Error> {
        if member == state.place.member {
            return self.list_for_sweep(state.seat(), from).await;
        }
        let (remote, epoch) = (self.proposals.remotes.get(state.seat(), member), state.epoch());
        match remote.ask(epoch, &Question::Sweep { from, epoch }).await? {
            Answer::Listed(listed) => Ok(listed),
            _ => Err(message::unexpected()),
        }
    }
}
