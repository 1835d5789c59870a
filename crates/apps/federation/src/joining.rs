//! Both sides of a join: the cluster that invites and admits, and the newcomer.
//!
//! The newcomer stores its attempt before it asks, and repeats it until it gets an answer. So a crash of either side leaves no member
//! that does not know of its seat.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use slipring_model::{AuthorityId, ClusterId, Error, ErrorKind, NodeId};
use slipring_names::Member;
use slipring_node::ClusterLink;
use slipring_node::security::sha256;
use slipring_tasks::Boxed;

use crate::federation::Federation;
use crate::invitation::Invitation;
use crate::limits::CLUSTERS_MAX;
use crate::membership::{check_operator, joined};
use crate::message::{self, Answer, Question};
use crate::passport::Passport;
use crate::redemption::{check_inviter, ended_ms, forbidden, is_refusal, redeem, refuse, unsettled};
use crate::remote::{ask, first_link, link_to_cluster, search};
use crate::roster::{Profile, Roster};
use crate::state::{Issued, Place, Standing, State, own_nodes};
use crate::store::outdated;

/// The most invitations that a cluster remembers. A new one ends the oldest.
const INVITATIONS_MAX: usize = 64;
/// The most addresses in an invitation.
const ADDRESSES_MAX: usize = 3;
/// The longest life of an invitation.
const LIFE_MAX: Duration = Duration::from_hours(30 * 24);
/// The time for the answer to a request to join.
const JOIN_TIME: Duration = Duration::from_secs(9);
const ENDED: &str = "the invitation has ended";

impl Federation {
    /// Returns a token with which one other cluster can join within `life`.
    ///
    /// # Errors
    /// `Invalid`: `life` is not 1 second to 30 days. `Conflict`: this cluster is joining another federation.
    pub async fn invite(self: &Arc<Self>, life: Duration) -> Result<String, Error> {
        self.create_invitation(life, false).await
    }

    pub(crate) fn create_invitation(
        self: &Arc<Self>,
        life: Duration,
        needs_new_region: bool,
    ) -> Boxed<'_, Result<String, Error>> {
        Boxed::new(async move {
            check_operator("invite a cluster to the federation")?;
            if !(Duration::from_secs(1)..=LIFE_MAX).contains(&life) {
                return Err(Error::new(
                    ErrorKind::Invalid,
                    "an invitation lasts 1 second to 30 days; nothing was changed",
                ));
            }
            let inviting = self.detach(async move |federation| {
                let (node, secret) = (federation.node(), federation.node().random());
                let issued = Issued {
                    hash: sha256(&secret),
                    expires_ms: node.wall_ms() + life.as_millis() as u64,
                    used_by: None,
                    ended_ms: None,
                    refused: Vec::new(),
                    needs_new_region,
                };
                let mut nodes = own_nodes(node);
                nodes.sort_by_key(|one| (one.id != node.id(), !node.is_connected(one.id)));
                let addresses: Vec<String> =
                    nodes.into_iter().take(ADDRESSES_MAX).map(|one| one.peer).collect();
                federation.store.open().await?;
                let issue = |state: &mut State| {
                    check_inviter(state)?;
                    state.follow_authority(node);
                    state.passport(node)?;
                    let invitations = &mut state.place.invitations;
                    invitations.push(issued.clone());
                    invitations.drain(..invitations.len().saturating_sub(INVITATIONS_MAX));
                    let (federation, authority) = (state.seat().federation, state.profile(node).authority.0);
                    Ok(Invitation {
                        federation,
                        cluster: node.cluster().0,
                        authority,
                        secret,
                        addresses: addresses.clone(),
                    })
                };
                Ok(federation.store.update(issue).await?.to_string())
            });
            inviting.await
        })
    }

    /// Joins the federation of the cluster that made a token. Returns when this cluster votes there. It then gets the federation's
    /// names, and submits its own.
    ///
    /// # Errors
    /// - `Invalid`, `Forbidden`: the token is damaged, used or expired.
    /// - `Conflict`: this cluster is in a federation with others.
    /// - `Unavailable`: the inviting cluster cannot be reached.
    /// - `OutcomeUnknown`: the cluster goes on trying by itself.
    pub async fn join(self: &Arc<Self>, token: &str) -> Result<(), Error> {
        self.begin_joining(token).await
    }

    fn begin_joining<'a>(self: &'a Arc<Self>, token: &'a str) -> Boxed<'a, Result<(), Error>> {
        Boxed::new(async move {
            check_operator("join a federation")?;
            let invitation: Invitation = token.parse()?;
            if invitation.cluster == self.node().cluster().0 {
                let message = "this cluster has made the invitation itself; nothing was changed: use it on the other cluster";
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            let joining = self.detach(async move |federation| {
                let (node, token) = (federation.node(), invitation.to_string());
                let id = u64::from_le_bytes(node.random());
                check_newcomer(&federation.store.open().await?.0, &token)?;
                let link = federation.reach(&invitation).await.map_err(|error| {
                    let advice =
                        "nothing was changed: the peer ports of both clusters must be open to each other";
                    Error::new(
                        error.kind,
                        format!("the inviting cluster cannot be used at {}; {advice}", error.message),
                    )
                })?;
                let begin = |state: &mut State| {
                    check_newcomer(state, &token)?;
                    state.follow_authority(node);
                    state.passport(node)?;
                    if state.joining.is_none() {
                        (state.joining, state.join) = (Some(token.clone()), id);
                    }
                    Ok(state.clone())
                };
                let state = federation.store.update(begin).await?;
                federation.ask_to_join(&state, &invitation, link.as_ref()).await
            });
            joining.await
        })
    }

    /// Goes on with an attempt that had no answer.
    pub(crate) async fn resume_join(&self, state: &State) -> Result<(), Error> {
        let Some(token) = &state.joining else { return Ok(()) };
        let invitation = token.parse()?;
        self.ask_to_join(state, &invitation, self.reach(&invitation).await?.as_ref()).await
    }

    /// Admits the cluster of a node that has shown the secret of an invitation.
    pub(crate) async fn admit(
        &self,
        (from, passport): (NodeId, &Passport),
        secret: [u8; 32],
        profile: &Profile,
    ) -> Result<Answer, Error> {
        let hash = sha256(&secret);
        let (state, _) = self.store.load().await?.ok_or_else(|| forbidden("is not known here"))?;
        // The answer to an earlier attempt may be lost. That seat stays valid, also if a rotation has ended the invitation.
        let is_seated = |member: &Member| {
            let known = state.roster().profiles.get(member);
            known.is_some_and(|known| passport.check(known.cluster, from, known.authority).is_some())
        };
        if let Some(member) = joined(state.roster(), profile).filter(is_seated) {
            return Ok(Answer::Joined { member, roster: state.shared_roster(self.node()) });
        }
        self.check_settled(&state, hash, profile.join).await?;
        match self.give_seat(&state, (from, passport), hash, profile).await {
            // Another request of the attempt may be under way, so a refusal must bind that one too.
            Err(error) if is_refusal(&error) && ended_ms(&state, hash, profile.join).is_none() => {
                let now_ms = self.node().wall_ms();
                match self.store.update(|state| Ok(refuse(state, hash, profile.join, now_ms))).await {
                    Ok(true) => return Err(error),
                    Ok(false) => {}
                    Err(cause) => {
                        tracing::warn!(reason = %cause.message, "cannot store the refusal of a newcomer");
                    }
                }
                Err(unsettled(&error.message))
            }
            answer => answer,
        }
    }

    async fn give_seat(
        &self,
        state: &State,
        (from, passport): (NodeId, &Passport),
        hash: [u8; 32],
        profile: &Profile,
    ) -> Result<Answer, Error> {
        let now_ms = self.node().wall_ms();
        redeem(&mut state.clone(), hash, profile.join, now_ms)?;
        let is_proven = passport.check(profile.cluster, from, profile.authority) == Some(profile.authority);
        if !is_proven || !profile.is_valid() || profile.cluster == self.node().cluster() {
            return Err(Error::new(
                ErrorKind::Invalid,
                "the newcomer describes its cluster in an invalid way",
            ));
        }
        check_room(state.roster(), profile)?;
        self.check_release(profile)?;
        self.reach_back(profile, state, hash).await?;
        // If the invitation has ended in between, the next request gets the answer.
        let redeemed = |state: &mut State| match ended_ms(state, hash, profile.join) {
            Some(_) => Err(unsettled(ENDED)),
            None => redeem(state, hash, profile.join, now_ms),
        };
        self.store.update(redeemed).await?;
        let needs_new_region =
            state.place.invitations.iter().any(|issued| issued.hash == hash && issued.needs_new_region);
        // A cluster that joins again has lost its votes, so its old number goes.
        let former = |roster: &Roster| {
            let is_former = |known: &Profile| known.cluster == profile.cluster && known.join != profile.join;
            check_room(roster, profile)?;
            // Each roster follows from the one before, so two founders of one region cannot both pass.
            if needs_new_region
                && roster.of_region(&profile.region).any(|known| known.cluster != profile.cluster)
            {
                return Err(conflict("another cluster of the federation has this region"));
            }
            Ok(roster
                .profiles
                .iter()
                .filter(|(_, known)| is_former(known))
                .map(|(member, _)| *member)
                .collect::<BTreeSet<_>>())
        };
        self.change(former, Some(profile)).await?;
        let roster = self.store.copy().ok_or_else(outdated)?.shared_roster(self.node());
        Ok(Answer::Joined { member: joined(&roster, profile).ok_or_else(outdated)?, roster })
    }

    /// Checks that a newcomer can read the cells of all global buckets.
    fn check_release(&self, newcomer: &Profile) -> Result<(), Error> {
        let layout = self.node().layout();
        for (bucket, entry) in layout.buckets() {
            let level = layout.cell_level(*bucket);
            if entry.policy.is_global() && !newcomer.requires(level) {
                return Err(conflict(format!(
                    "the global bucket {} needs protocol version {level}: upgrade all nodes of the joining cluster, finish that \
                     upgrade, and join again",
                    entry.name
                )));
            }
        }
        Ok(())
    }

    /// Fails while an attempt may still get a seat, although its invitation has ended. After a refusal the newcomer would stop asking,
    /// and never learn of that seat.
    async fn check_settled(&self, state: &State, hash: [u8; 32], attempt: u64) -> Result<(), Error> {
        let Some(ended_ms) = ended_ms(state, hash, attempt) else { return Ok(()) };
        let may_propose = self.node().wall_ms() < ended_ms + JOIN_TIME.as_millis() as u64;
        let next = self.store.record(&state.roster().next_name()).await?;
        if may_propose || next.reserved().or(next.decided()).is_some() {
            Err(unsettled(ENDED))
        } else {
            Ok(())
        }
    }

    /// A link to a node that has proven to be of the inviting cluster.
    async fn reach(&self, invitation: &Invitation) -> Result<Arc<dyn ClusterLink>, Error> {
        let (cluster, pinned) = (ClusterId(invitation.cluster), AuthorityId(invitation.authority));
        match link_to_cluster(self.node(), invitation.addresses.clone(), cluster, pinned).await {
            Ok(link) => Ok(link),
            Err(error) => search(&self.store, cluster, pinned).await.ok_or(error),
        }
    }

    /// Checks that this cluster can reach a newcomer. A member that only dials out would stop a federation of two.
    async fn reach_back(&self, profile: &Profile, state: &State, hash: [u8; 32]) -> Result<(), Error> {
        let check = |link: Arc<dyn ClusterLink>| async move {
            let is_known = profile.nodes.iter().any(|node| node.id == link.node());
            if is_known { Ok(()) } else { Err(Error::unavailable("another node answers there")) }
        };
        let addresses = profile.nodes.iter().map(|node| node.peer.clone()).collect();
        // An earlier attempt may still be decided, so only the first one can be refused for good.
        let is_first =
            state.place.invitations.iter().any(|issued| issued.hash == hash && issued.used_by.is_none());
        first_link(self.node(), addresses, check).await.map_err(|error| {
            let message = format!(
                "the inviting cluster cannot reach the newcomer at {}: open its peer port, or set its address with --advertise",
                error.message
            );
            Error::new(if is_first { ErrorKind::Conflict } else { ErrorKind::Unavailable }, message)
        })
    }

    async fn ask_to_join(
        &self,
        state: &State,
        invitation: &Invitation,
        link: &dyn ClusterLink,
    ) -> Result<(), Error> {
        let (profile, passport) = (state.profile(self.node()), state.passport(self.node())?);
        let answer =
            ask(link, &Question::Join { secret: invitation.secret, profile, passport }, JOIN_TIME).await;
        let ended = match answer {
            Ok(Answer::Joined { member, roster })
                if roster.federation == invitation.federation && roster.has(member) =>
            {
                self.store.update(|now| begin_life(now, state.join, member, &roster)).await
            }
            Err(error) if is_refusal(&error) => {
                tracing::warn!(reason = %error.message, "this cluster cannot join the federation");
                self.store.update(|now| Ok(now.joining.take_if(|_| now.join == state.join))).await?;
                return Err(Error::new(
                    error.kind,
                    format!("{}; this cluster has not joined", error.message),
                ));
            }
            other => Err(other.err().unwrap_or_else(message::unexpected)),
        };
        ended.map_err(|error| {
            let advice = "this cluster goes on trying to join: see `slipring federation status`, or end the attempt with \
                          `slipring federation leave`";
            Error::new(ErrorKind::OutcomeUnknown, format!("{}; {advice}", error.message))
        })
    }
}

/// Takes the seat that an attempt has got.
fn begin_life(state: &mut State, attempt: u64, member: Member, roster: &Roster) -> Result<(), Error> {
    if state.join == attempt && state.joining.take().is_some() {
        (state.life, state.submitted, state.place) =
            (state.life + 1, Some(0), Place::new(member, roster.clone()));
    }
    match (state.seat().federation, state.seat().member) == (roster.federation, member) {
        true => Ok(()),
        false => {
            Err(Error::unavailable("the attempt was ended here, so the other cluster must remove this one"))
        }
    }
}

fn check_newcomer(state: &State, token: &str) -> Result<(), Error> {
    if state.place.standing == Standing::Voting && state.others().next().is_some() {
        return Err(conflict(
            "this cluster is in a federation already; nothing was changed: run `slipring federation leave` first, or let the \
             other cluster join this one",
        ));
    }
    match state.joining.as_deref() {
        Some(other) if other != token => Err(conflict(
            "this cluster is joining with another invitation; nothing was changed: end that with `slipring federation leave`",
        )),
        _ => Ok(()),
    }
}

fn check_room(roster: &Roster, newcomer: &Profile) -> Result<(), Error> {
    let is_known = roster.profiles.values().any(|known| known.cluster == newcomer.cluster);
    match is_known || roster.members.next().len() < CLUSTERS_MAX {
        true => Ok(()),
        false => Err(conflict(format!("a federation has at most {CLUSTERS_MAX} clusters: remove one first"))),
    }
}

fn conflict(message: impl Into<Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::Conflict, message)
}
