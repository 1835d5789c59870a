//! The way of global buckets to the other clusters. The node decides the questions, and the federation proves the members.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use slipring_model::Error;
use slipring_names::Member;
use slipring_node::{Membership, OtherClusters};

use crate::federation::Federation;
use crate::message::{self, Answer, Question};
use crate::state::State;
use crate::store::outdated;

impl OtherClusters for Federation {
    fn members(&self) -> Option<Membership> {
        match self.store.copy() {
            Some(state) => membership(&state).ok(),
            None => self.store.bucket().is_none().then(Membership::default),
        }
    }

    fn current_members(self: Arc<Self>) -> BoxFuture<'static, Result<Membership, Error>> {
        async move { self.store.load().await?.map_or(Ok(Membership::default()), |(state, _)| membership(&state)) }.boxed()
    }

    fn ask(
        self: Arc<Self>,
        member: u32,
        question: Bytes,
        is_long: bool,
    ) -> BoxFuture<'static, Result<Bytes, Error>> {
        async move {
            let state = self
                .store
                .copy()
                .filter(|state| state.is_linked(state.seat(), Member(member)))
                .ok_or_else(outdated)?;
            let (remote, question) =
                (self.proposals.remotes.get(state.seat(), Member(member)), Question::Global(question));
            match if is_long { remote.ask_long(&question).await } else { remote.ask(0, &question).await }? {
                Answer::Global(answer) => Ok(answer),
                _ => Err(message::unexpected()),
            }
        }
        .boxed()
    }

    fn members_requiring(&self, level: u8) -> BTreeSet<u32> {
        let Some(state) = self.store.copy() else { return BTreeSet::new() };
        let profiles = &state.roster().profiles;
        let is_upgraded =
            |member: &Member| profiles.get(member).is_some_and(|profile| profile.requires(level));
        state.others().filter(is_upgraded).map(|member| member.0).collect()
    }
}

fn membership(state: &State) -> Result<Membership, Error> {
    let seat = state.voting_seat()?;
    let title =
        |member| state.roster().profiles.get(&member).map(|profile| profile.title()).unwrap_or_default();
    Ok(Membership {
        seat: seat.federation ^ u64::from(seat.member.0),
        epoch: state.epoch(),
        own: seat.member.0,
        others: state.others().map(|member| (member.0, title(member))).collect(),
    })
}
