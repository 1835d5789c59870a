//! Makes and checks greetings. Both ends of a link do the same.
//!
//! Invariant: no part of a greeting has an effect before its passport is checked.

use std::sync::Arc;

use slipring_model::{AuthorityId, Error, ErrorKind, NodeId};
use slipring_names::Member;

use crate::message::Greeting;
use crate::roster::Profile;
use crate::state::{Standing, State};
use crate::store::Store;

/// The greeting for a cluster. `their_epoch` is its last known epoch, and `seen` the most names that it has reported to this node.
pub(crate) fn make(
    store: &Store,
    state: &State,
    to: Member,
    their_epoch: Option<u64>,
    seen: u64,
) -> Result<Box<Greeting>, Error> {
    let node = &store.node;
    Ok(Box::new(Greeting {
        from: state.voting_seat()?,
        to,
        passport: state.passport(node)?,
        profile: state.profile(node),
        epoch: state.epoch(),
        roster: their_epoch.filter(|epoch| *epoch < state.epoch()).map(|_| state.shared_roster(node)),
        logged: store.logged(),
        seen: seen.max(state.place.seen.get(&to).copied().unwrap_or(0)),
    }))
}

/// Checks the greeting of a node, and learns from it. Returns the document after that, and the authority of the node.
pub(crate) async fn accept(
    store: &Store,
    greeting: &Greeting,
    node: NodeId,
) -> Result<(Arc<State>, AuthorityId), Error> {
    let refused = |reason: &'static str| Error::new(ErrorKind::Forbidden, reason);
    // The counters must be read after the greeting was made, or a sound cluster would seem to have lost votes.
    let (state, progress) = store.load().await?.ok_or_else(|| refused("the cluster is in no federation"))?;
    let (seat, member) = (state.seat(), greeting.from.member);
    if greeting.from.federation != seat.federation || greeting.to != seat.member {
        return Err(refused("the two clusters are not in the same federation"));
    }
    let known = state.roster().profiles.get(&member).filter(|_| member != seat.member);
    let known = known.ok_or_else(|| refused("the sender is no member of the federation"))?;
    let authority = greeting.passport.check(known.cluster, node, known.authority);
    let authority =
        authority.ok_or_else(|| refused("the authority of the sender's cluster has not signed for it"))?;
    let profile = Profile { cluster: known.cluster, join: known.join, authority, ..greeting.profile.clone() };
    if !profile.is_valid() {
        return Err(refused("the sender describes its cluster in an invalid way"));
    }
    let has_forgotten = greeting.seen > progress.logged && state.place.standing == Standing::Voting;
    if has_forgotten {
        tracing::error!(
            cluster = known.title(),
            "another cluster has seen votes that this one no longer has, so this one stops deciding names: let it join again \
             with a new invitation"
        );
    }
    if has_forgotten || profile != *known || greeting.roster.is_some() {
        let learn = |state: &mut State| {
            // Another node may have learned a later authority in between.
            let entry = state
                .place
                .roster
                .profiles
                .get_mut(&member)
                .filter(|entry| entry.authority == known.authority);
            entry.into_iter().for_each(|entry| entry.clone_from(&profile));
            greeting.roster.iter().for_each(|roster| state.adopt(roster.clone()));
            if has_forgotten {
                state.place.standing = Standing::Forgot;
            }
        };
        store.update_as(seat, learn).await?;
    }
    let state = store.copy().filter(|copy| copy.seat() == seat).unwrap_or(state);
    state.voting_seat()?;
    Ok((state, authority))
}
