//! Unique names for clients: take, read and inspect them.
//!
//! Invariant: a request that may have got a vote is refused only if another claim is decided. Otherwise its outcome is unknown.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use slipring_model::{BucketId, ClusterId, Error, ErrorKind, NodeId, limits};
use slipring_names::acceptor::{Claim, RESERVED, Record};
use slipring_names::{Goal, Outcome};
use slipring_node::accounts::{KeyUse, Right, check};
use slipring_node::security::sha256;
use slipring_service::IntoBytes;
use slipring_tasks::Boxed;
use tokio::time::Instant;

use crate::federation::Federation;
use crate::limits::{DECISION_TIME, REQUEST_ID_BYTES_MAX, VALUE_BYTES_MAX};
use crate::state::State;
use crate::store::without_effect;

/// The proposer of a vote that is older than this has probably died.
const ABANDONED_MS: u64 = 2_000;

/// A handle for the unique names of a federation. A name gets one value, and keeps it for good.
///
/// Each request begins when its method is called, and goes on if its future is dropped.
#[derive(Clone, Debug)]
pub struct Names(pub(crate) Arc<Federation>);

/// A value for a name, and its origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Owner {
    /// The value.
    pub value: Bytes,
    /// The cluster that received the request.
    pub cluster: ClusterId,
    /// The region of that cluster. Empty if it has none, or has left the federation.
    pub region: String,
    /// The node that received the request.
    pub node: NodeId,
    /// The Unix time of the request in milliseconds.
    pub at_ms: u64,
}

/// The outcome of a request for a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Put {
    /// The request has the name.
    Won,
    /// Another request has the name for good.
    Stored(Owner),
    /// Another request has this cluster's vote, and the decision is not known here yet. This request has had no effect.
    Reserved(Owner),
}

/// The care with which a read reports that a name is free. A value that it returns is always final.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reading {
    /// If this cluster knows no value, a majority of the clusters is asked.
    #[default]
    Verified,
    /// Only this cluster is asked. It may not know a new name yet.
    Local,
}

/// The state of a name in this cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// The decision, if this cluster knows it.
    pub stored: Option<Owner>,
    /// The request with this cluster's vote, while it knows no decision.
    pub reserved: Option<Owner>,
    /// The value that the name had here before the cluster joined, unless the federation has accepted it.
    pub former: Option<Owner>,
}

impl Names {
    /// Takes a name. After an unknown outcome, the error has the id with which [`Names::put_as`] learns the outcome.
    ///
    /// # Errors
    /// - `Invalid`: the name has not 1 to 4,096 bytes, or the value is longer than [`VALUE_BYTES_MAX`].
    /// - `Unavailable`: no majority of the clusters answers. Nothing was done.
    /// - `OutcomeUnknown`: the request may have got the name, or may still get it.
    pub fn put(&self, name: impl IntoBytes, value: impl IntoBytes) -> BoxFuture<'static, Result<Put, Error>> {
        let id = format!("{:032x}", u128::from_le_bytes(self.0.node().random()));
        self.start_put(&id, false, name.into_bytes(), value.into_bytes())
    }

    /// As [`Names::put`], with an id that no other request has, such as a UUID. Any cluster gives a repeated request the outcome of the
    /// first. The outcome is never [`Put::Reserved`], because an earlier attempt may still win.
    ///
    /// # Errors
    /// Those of [`Names::put`], and `Invalid` if the id has not 1 to 256 bytes.
    pub fn put_as(
        &self,
        id: &str,
        name: impl IntoBytes,
        value: impl IntoBytes,
    ) -> BoxFuture<'static, Result<Put, Error>> {
        self.start_put(id, true, name.into_bytes(), value.into_bytes())
    }

    /// Returns the owner of a name, or `None` if it is free.
    ///
    /// # Errors
    /// `Unavailable`: too few nodes or clusters answer.
    pub fn get(
        &self,
        name: impl IntoBytes,
        reading: Reading,
    ) -> BoxFuture<'static, Result<Option<Owner>, Error>> {
        let name = name.into_bytes();
        match self.check(&name, Right::Read, KeyUse::READS) {
            Ok(()) => self.0.detach(async move |federation| {
                federation.read(&name, reading).await.map_err(without_effect)
            }),
            Err(error) => ready(Err(error)).boxed(),
        }
    }

    /// Returns the state of a name in this cluster.
    ///
    /// # Errors
    /// `Unavailable`: too few nodes answer.
    pub async fn inspect(&self, name: impl IntoBytes) -> Result<Inspection, Error> {
        let name = name.into_bytes();
        self.check(&name, Right::Read, KeyUse::READS)?;
        let inspecting = self.0.detach(async move |federation| {
            let Some(state) = federation.known_state().await? else { return Ok(Inspection::default()) };
            let record = federation.store.record(&name).await?;
            let owner = |claim: Option<&Claim>| claim.map(|claim| federation.owner(&state, claim));
            let (stored, reserved) = (owner(record.decided()), owner(record.reserved()));
            Ok(Inspection { stored, reserved, former: owner(record.former.as_ref()) })
        });
        inspecting.await
    }

    fn start_put(
        &self,
        id: &str,
        is_repeat: bool,
        name: Bytes,
        value: Bytes,
    ) -> BoxFuture<'static, Result<Put, Error>> {
        let checked = self.check(&name, Right::Write, KeyUse::BOTH).and_then(|()| check_put(id, &value));
        if let Err(error) = checked {
            self.0.proposals.metrics.count_request("refused");
            return ready(Err(error)).boxed();
        }
        let (id, claim) = (id.to_owned(), self.0.claim(id.as_bytes(), value));
        self.0.detach(async move |federation| {
            let put = federation.take(&name, claim, is_repeat).await.map_err(|error| advised(error, &id));
            federation.proposals.metrics.count_request(match &put {
                Ok(Put::Won) => "won",
                Ok(Put::Stored(_)) => "stored",
                Ok(Put::Reserved(_)) => "reserved",
                Err(error) if error.kind == ErrorKind::OutcomeUnknown => "unknown",
                Err(_) => "refused",
            });
            put
        })
    }

    fn check(&self, name: &[u8], right: Right, used: KeyUse) -> Result<(), Error> {
        if !(1..=limits::KEY_BYTES_MAX).contains(&name.len()) {
            return Err(invalid(&format!("a name has 1 to {} bytes", limits::KEY_BYTES_MAX)));
        }
        if name.starts_with(RESERVED) {
            return Err(invalid("a name must not begin with a zero byte and \"slipring/\""));
        }
        check(right, Some(self.bucket()), &[(name, used)], &[])
    }

    /// The bucket for the rules of users. No rule contains one that does not exist yet.
    pub(crate) fn bucket(&self) -> BucketId {
        self.0.store.bucket().unwrap_or(BucketId(u32::MAX))
    }
}

impl Federation {
    /// The names of the federation.
    #[must_use]
    pub fn names(self: &Arc<Self>) -> Names {
        Names(Arc::clone(self))
    }

    pub(crate) fn claim(&self, id: &[u8], value: Bytes) -> Claim {
        let (node, request) = (self.node(), *sha256(id).first_chunk().expect("a hash is longer"));
        Claim { request, cluster: node.cluster().0, node: node.id().0, at_ms: node.wall_ms(), value }
    }

    async fn take(&self, name: &Bytes, claim: Claim, is_repeat: bool) -> Result<Put, Error> {
        let deadline = Instant::now() + DECISION_TIME;
        let state = match self.store.copy().filter(|state| state.voting_seat().is_ok()) {
            Some(state) => state,
            None => self.store.open().await?.0,
        };
        let first = self.take_as(&state, (name, &claim), is_repeat, deadline).await;
        // Another node has let the cluster join or leave.
        let (Err(error), Some(now)) = (&first, self.store.copy().filter(|now| now.seat() != state.seat()))
        else {
            return first;
        };
        let may_have_effect = error.kind == ErrorKind::OutcomeUnknown;
        let second = self.take_as(&now, (name, &claim), is_repeat || may_have_effect, deadline).await;
        second.map_err(|error| if may_have_effect { unknown(error) } else { error })
    }

    async fn take_as(
        &self,
        state: &Arc<State>,
        (name, claim): (&Bytes, &Claim),
        is_repeat: bool,
        deadline: Instant,
    ) -> Result<Put, Error> {
        let seat = state.voting_seat()?;
        // A refusal needs no other cluster. And a name of this cluster's earlier life goes before a new request.
        let is_fast = state.others().all(|member| self.proposals.is_linked(seat, member));
        if !is_fast || state.submitted.is_some() {
            let record = self.store.record(name).await.map_err(without_effect)?;
            if let Some(decided) = self.decision(state, name, &record, deadline).await? {
                return Ok(self.judge(state, claim, &decided));
            }
        }
        let goal = Goal::Take { value: claim.clone(), home: is_fast.then_some(seat.member) };
        let decided = match self.proposals.run(state, name, goal, deadline).await? {
            Outcome::Decided(decided) => decided,
            Outcome::Reserved(rival) if !is_repeat && rival.at_ms.abs_diff(claim.at_ms) < ABANDONED_MS => {
                return Ok(Put::Reserved(self.owner(state, &rival)));
            }
            Outcome::Reserved(_) | Outcome::Absent => {
                self.proposals.decide(state, name, claim.clone(), deadline).await?
            }
        };
        Ok(self.judge(state, claim, &decided))
    }

    fn read<'a>(&'a self, name: &'a Bytes, reading: Reading) -> Boxed<'a, Result<Option<Owner>, Error>> {
        Boxed::new(async move {
            let deadline = Instant::now() + DECISION_TIME;
            let Some(state) = self.known_state().await? else { return Ok(None) };
            let record = self.store.record(name).await?;
            if reading == Reading::Local || record.decided().is_some() {
                return Ok(record.decided().map(|claim| self.owner(&state, claim)));
            }
            let verified = self.verify(&state, name, &record, deadline).await;
            match self.store.copy().filter(|now| now.seat() != state.seat()) {
                Some(now) if verified.is_err() => {
                    self.verify(&now, name, &self.store.record(name).await?, deadline).await
                }
                _ => verified,
            }
        })
    }

    async fn verify(
        &self,
        state: &Arc<State>,
        name: &Bytes,
        record: &Record,
        deadline: Instant,
    ) -> Result<Option<Owner>, Error> {
        let mut decided = self.decision(state, name, record, deadline).await?;
        if decided.is_none()
            && let Outcome::Decided(claim) = self.proposals.run(state, name, Goal::Read, deadline).await?
        {
            decided = Some(claim);
        }
        Ok(decided.map(|claim| self.owner(state, &claim)))
    }

    /// The decision in a record, after the claim of an earlier life was submitted.
    async fn decision(
        &self,
        state: &Arc<State>,
        name: &Bytes,
        record: &Record,
        deadline: Instant,
    ) -> Result<Option<Claim>, Error> {
        let Some(former) = record.unsubmitted() else { return Ok(record.decided().cloned()) };
        let decided = self.proposals.decide(state, name, former.clone(), deadline).await;
        decided.map(Some).map_err(|error| Error::unavailable(error.message))
    }

    /// The copy of the document, or else the document.
    pub(crate) fn known_state(&self) -> Boxed<'_, Result<Option<Arc<State>>, Error>> {
        Boxed::new(async move {
            match self.store.copy() {
                Some(state) => Ok(Some(state)),
                None => Ok(self.store.load().await?.map(|(state, _)| state)),
            }
        })
    }

    fn judge(&self, state: &State, own: &Claim, decided: &Claim) -> Put {
        if own.is_of_same_request(decided) { Put::Won } else { Put::Stored(self.owner(state, decided)) }
    }

    fn owner(&self, state: &State, claim: &Claim) -> Owner {
        let cluster = ClusterId(claim.cluster);
        let mut profiles = state.roster().profiles.values();
        let region = match cluster == self.node().cluster() {
            true => state.region.clone(),
            false => profiles
                .find(|profile| profile.cluster == cluster)
                .map(|known| known.region.clone())
                .unwrap_or_default(),
        };
        Owner { value: claim.value.clone(), cluster, region, node: NodeId(claim.node), at_ms: claim.at_ms }
    }
}

fn check_put(id: &str, value: &[u8]) -> Result<(), Error> {
    if value.len() > VALUE_BYTES_MAX {
        let rule = format!("the value has {} bytes, and a name takes at most {VALUE_BYTES_MAX}", value.len());
        return Err(invalid(&format!("{rule}: store it in another bucket, and give the name its key")));
    }
    match (1..=REQUEST_ID_BYTES_MAX).contains(&id.len()) {
        true => Ok(()),
        false => Err(invalid(&format!("the id of a request has 1 to {REQUEST_ID_BYTES_MAX} bytes"))),
    }
}

/// Adds the next step to the error of a request for a name.
fn advised(error: Error, id: &str) -> Error {
    let advice = match error.kind {
        ErrorKind::OutcomeUnknown => {
            format!("the request may still get the name: repeat it with the id {}", id.escape_debug())
        }
        ErrorKind::Unavailable => "this attempt has not taken the name".to_owned(),
        _ => return error,
    };
    Error::new(error.kind, format!("{}; {advice}", error.message))
}

fn unknown(error: Error) -> Error {
    Error::new(ErrorKind::OutcomeUnknown, error.message)
}

pub(crate) fn invalid(rule: &str) -> Error {
    Error::new(ErrorKind::Invalid, format!("{rule}; nothing was done"))
}
