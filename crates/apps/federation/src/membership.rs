//! Changes of the members. The next roster is itself a name, so two changes cannot cross.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use slipring_model::{Error, ErrorKind};
use slipring_names::Member;
use slipring_names::acceptor::{Claim, Seat};
use slipring_node::accounts::{AUDIT, Right, check, current_caller};
use slipring_tasks::Boxed;
use tokio::time::{Instant, sleep};

use crate::federation::Federation;
use crate::limits::DECISION_TIME;
use crate::message;
use crate::roster::{Profile, Roster};
use crate::state::{Standing, State};

/// The delay while an earlier change is under way.
const CHANGE_DELAY: Duration = Duration::from_millis(100);
/// The shortest beginning of an id that names a cluster.
const ID_CHARS_MIN: usize = 4;

impl Federation {
    /// Begins to leave the federation. Afterwards the cluster stands alone, with the names that it knows.
    ///
    /// With `force` it stands alone at once, without the agreement of the others. They must then stay stopped, or remove it.
    ///
    /// # Errors
    /// `Conflict`: the cluster stands alone already, or only it has some writes of a global bucket. `Unavailable`: too few clusters answer.
    pub async fn leave(self: &Arc<Self>, force: bool) -> Result<(), Error> {
        self.begin_leaving(force).await
    }

    fn begin_leaving(self: &Arc<Self>, force: bool) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move {
            check_operator(if force { "leave the federation by force" } else { "leave the federation" })?;
            let leaving = self.detach(async move |federation| {
                let (state, _) = federation.store.load().await?.ok_or_else(is_alone)?;
                let (seat, has_others) = (state.seat(), state.others().next().is_some());
                if !has_others && state.joining.is_none() {
                    return Err(is_alone());
                }
                if force || !has_others || state.place.standing != Standing::Voting {
                    return federation.stand_alone(&state).await;
                }
                federation.check_handed_over().await?;
                federation.store.update_as(seat, |state| state.place.is_leaving = true).await?;
                let changed = federation.change(|_| Ok(BTreeSet::from([seat.member])), None).await;
                if changed.as_ref().is_err_and(|error| error.kind != ErrorKind::OutcomeUnknown) {
                    federation.store.update_as(seat, |state| state.place.is_leaving = false).await?;
                }
                changed
            });
            leaving.await
        })
    }

    /// Begins to remove other clusters. Each is named by its region, or by the beginning of its id.
    ///
    /// With `force` this cluster goes on alone at once, so the list must have all others. They must then stay stopped.
    ///
    /// # Errors
    /// `Invalid`: a name fits no member, or several. `Unavailable`: too few clusters answer.
    pub async fn remove(self: &Arc<Self>, clusters: Vec<String>, force: bool) -> Result<(), Error> {
        self.begin_removing(clusters, force).await
    }

    fn begin_removing(self: &Arc<Self>, clusters: Vec<String>, force: bool) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move {
            let by_force = if force { " by force" } else { "" };
            check_operator(&format!("remove from the federation{by_force}: {:.200}", clusters.join(", ")))?;
            let removing = self.detach(async move |federation| {
            let (state, _) = federation.store.load().await?.ok_or_else(is_alone)?;
            let mut members = BTreeSet::new();
            for name in &clusters {
                members.extend(federation.members_called(&state, name)?);
            }
            if !force {
                return federation.change(|_| Ok(members.clone()), None).await;
            }
            if state.others().any(|member| !members.contains(&member)) {
                let message = "force leaves this cluster alone, so it must remove all others; nothing was changed: name them \
                               all, and then invite the surviving ones again";
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            federation.force_out(&state).await
        });
            removing.await
        })
    }

    /// Stands alone without the agreement of the others.
    async fn force_out(&self, state: &State) -> Result<(), Error> {
        // Several others may still be a working majority, which one cluster must not stop.
        let others: Vec<Member> = state.others().collect();
        let forced_out = match (state.voting_seat(), others.as_slice()) {
            (Ok(seat), &[member]) => Some(Seat { member, ..seat }),
            _ => None,
        };
        let federation = u64::from_le_bytes(self.node().random());
        let stand_alone = |state: &mut State| {
            state.stand_alone(federation);
            state.forced_out = forced_out;
        };
        self.store.update_as(state.seat(), stand_alone).await
    }

    pub(crate) async fn stand_alone(&self, state: &State) -> Result<(), Error> {
        let federation = u64::from_le_bytes(self.node().random());
        self.store.update_as(state.seat(), |state| state.stand_alone(federation)).await
    }

    /// Returns when the joint roster is decided, in which some members go and a newcomer comes. Does nothing if that is so already.
    pub(crate) async fn change(
        &self,
        going: impl Fn(&Roster) -> Result<BTreeSet<Member>, Error>,
        newcomer: Option<&Profile>,
    ) -> Result<(), Error> {
        let deadline = Instant::now() + DECISION_TIME;
        while Instant::now() < deadline {
            let (state, _) = self.store.load().await?.ok_or_else(is_alone)?;
            let (seat, roster) = (state.voting_seat()?, state.shared_roster(self.node()));
            let going = going(&roster)?;
            if going.is_disjoint(roster.members.next())
                && newcomer.is_none_or(|new| joined(&roster, new).is_some())
            {
                return Ok(());
            }
            let Some(joint) = roster.changing(&going, newcomer) else {
                sleep(CHANGE_DELAY).await;
                continue;
            };
            // A change that cannot end would also stop all new names.
            if !joint
                .members
                .is_quorum(|member| !roster.has(*member) || !self.proposals.is_away(seat, *member))
            {
                return Err(Error::unavailable(format!(
                    "the change needs a majority of the clusters before it and after it, but this node cannot reach {}; \
                     nothing was changed: wait for their return, or see `slipring federation remove --help` for --force",
                    self.proposals.away(&state).join(", ")
                )));
            }
            let value = serde_json::to_vec(&joint).expect("a roster is plain data").into();
            let claim = self.claim(&self.node().random::<16>(), value);
            let decided = self.proposals.decide(&state, &roster.next_name(), claim, deadline).await?;
            self.adopt(&state, &decided)
                .await
                .map_err(|error| Error::new(ErrorKind::OutcomeUnknown, error.message))?;
        }
        Err(Error::unavailable(
            "another change of the members is under way: try again when `slipring federation status` shows its end",
        ))
    }

    /// Follows the roster in a decision.
    pub(crate) async fn adopt(&self, state: &State, decided: &Claim) -> Result<(), Error> {
        let roster: Roster = serde_json::from_slice(&decided.value).map_err(|_| message::unexpected())?;
        self.store.update_as(state.seat(), |state| state.adopt(roster.clone())).await
    }

    /// The numbers of the cluster with this region or id. It has two while it joins again.
    fn members_called(&self, state: &State, name: &str) -> Result<Vec<Member>, Error> {
        let fits = |profile: &Profile| {
            !name.is_empty() && profile.region == name
                || name.len() >= ID_CHARS_MIN && profile.cluster.to_string().starts_with(name)
        };
        let roster = state.shared_roster(self.node());
        let (members, clusters): (Vec<Member>, BTreeSet<_>) = roster
            .profiles
            .iter()
            .filter(|(_, profile)| fits(profile))
            .map(|(member, known)| (*member, known.cluster))
            .unzip();
        let problem = match clusters.len() {
            0 => "is no cluster of the federation: `slipring federation status` lists them",
            1 if members.contains(&state.place.member) => "is this cluster: use `slipring federation leave`",
            1 => return Ok(members),
            _ => "fits several clusters: use the id that `slipring federation status` shows",
        };
        Err(Error::new(
            ErrorKind::Invalid,
            format!("\"{:.64}\" {problem}; nothing was changed", name.escape_debug().to_string()),
        ))
    }
}

/// The number that a newcomer has got in this attempt to join.
pub(crate) fn joined(roster: &Roster, newcomer: &Profile) -> Option<Member> {
    let is_it = |known: &Profile| (known.cluster, known.join) == (newcomer.cluster, newcomer.join);
    roster.profiles.iter().find(|(_, known)| is_it(known)).map(|(member, _)| *member)
}

/// Checks that the caller may change the trust of the cluster, and notes its request in the audit log.
pub(crate) fn check_operator(change: &str) -> Result<(), Error> {
    check(Right::Govern, None, &[], &[])?;
    if let Some(caller) = current_caller() {
        tracing::info!(target: AUDIT, user = caller.name(), address = caller.address(), change, result = "asked");
    }
    Ok(())
}

fn is_alone() -> Error {
    Error::new(ErrorKind::Conflict, "this cluster is in no federation with others; nothing was changed")
}
