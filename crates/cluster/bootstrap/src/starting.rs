//! Starts a node together with others that belong to no cluster either.
//!
//! The founding machine decides which node founds the cluster. This module carries out its effects.

use std::time::Duration;

use slipring_discovery::Discovery;
use slipring_membership::founding::{Attempt, Effect, Founding, Input, Refusal, Standing};
use slipring_storage::MetaStore;

use crate::bootstrap::{Bootstrap, Founding as NewCluster};
use crate::error::StartError;
use crate::identity::Membership;
use crate::introduction::{Introductions, Phase, named};
use crate::waiting::Waiting;

/// The name under which the meta store keeps the promise to follow another node.
const PROMISE: &str = "forming/promise";
const NO_PROMISE: &[u8] = b"null";
/// The delay between two rounds of introductions.
const RETRY_DELAY: Duration = Duration::from_millis(300);

impl Bootstrap {
    /// Introduces this node to others until one of them founds a cluster or is a member, or until this node founds one.
    pub(crate) async fn start_with_others(
        &self,
        seeds: &dyn Discovery,
        expected: u32,
        cluster: &NewCluster,
    ) -> Result<Membership, StartError> {
        let (own, introductions) = (&self.peering.own, &self.introductions);
        let promised = promise(&introductions.meta)?;
        introductions.enter(Phase::Founding(Box::new(Founding::new(
            own.id,
            own.incarnation,
            expected,
            promised,
        ))));
        seeds.announce(&own.addresses.peer);
        let mut waiting = Waiting::new(seeds);
        loop {
            let mut addresses = seeds.candidates().await;
            let listed = addresses.len();
            addresses.extend(introductions.acquaintance.addresses(self.peering.now()));
            addresses.sort();
            addresses.dedup();
            let survey = introductions.survey(addresses).await;
            match introductions.drive(Input::Asked) {
                Some(Effect::Found) => return self.found(cluster),
                Some(Effect::Refuse(refusal)) => return Err(introductions.refused(refusal, expected)),
                _ => {}
            }
            if let Some(membership) = self.join_one_of(&survey.members()?).await? {
                return Ok(membership);
            }
            if let Some(reason) = self.peering.tasks.end_reason() {
                return Err(StartError::Group(reason));
            }
            waiting.tell(&survey, || introductions.progress(expected, listed));
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

impl Introductions {
    /// Passes the standing of another node to the founding machine.
    pub(crate) fn heard_of(&self, standing: Standing) {
        self.drive(Input::Heard(standing));
    }

    /// Passes an input to the founding machine. Returns the effect that is left for the caller.
    ///
    /// A promise is on disk before any other node learns of it.
    fn drive(&self, input: Input) -> Option<Effect> {
        let now = self.peering.now();
        let mut phase = self.phase.lock();
        let Phase::Founding(founding) = &mut *phase else { return None };
        let mut effects = Vec::new();
        let promised = founding.standing().promised;
        founding.handle(now, input, &mut effects);
        if promised.is_some() && founding.standing().promised.is_none() {
            // A promise that stays on disk binds the next start once more. It does no other harm.
            if let Err(error) = self.meta.put(&[(PROMISE, NO_PROMISE)]) {
                tracing::warn!(%error, "cannot delete a promise that has ended");
            }
        }
        let mut rest = None;
        for effect in effects {
            match effect {
                Effect::Persist(attempt) => match keep_promise(&self.meta, attempt) {
                    Ok(()) => founding.handle(now, Input::Persisted(attempt), &mut Vec::new()),
                    Err(error) => self
                        .peering
                        .tasks
                        .fail(format!("cannot store a promise to follow another node: {error}")),
                },
                other => rest = Some(other),
            }
        }
        rest
    }

    fn refused(&self, refusal: Refusal, ours: u32) -> StartError {
        match refusal {
            Refusal::Mismatch { node, expected } => {
                StartError::Mismatch { other: self.acquaintance.place_of(node), theirs: expected, ours }
            }
            Refusal::TwoClusters([first, second]) => {
                let name = |(node, cluster)| named(&self.acquaintance.place_of(node), cluster);
                StartError::TwoClusters { first: name(first), second: name(second) }
            }
        }
    }

    fn progress(&self, expected: u32, listed: usize) -> String {
        let now = self.peering.now();
        let (seen, awaited) = match &*self.phase.lock() {
            Phase::Founding(founding) => (founding.seen(now), founding.awaited(now)),
            Phase::Joining | Phase::Member(_) => (0, None),
        };
        let story = format!("{seen} of {expected} nodes seen, {listed} addresses known");
        match awaited.map(|node| self.acquaintance.place_of(node)) {
            Some(place) => format!(
                "{story}; this node has promised to follow {place}, which may have founded a cluster, and waits for \
                 it. If that node is lost for good, remove the data directories of all nodes that log this message"
            ),
            None => story,
        }
    }
}

fn promise(meta: &MetaStore) -> Result<Option<Attempt>, StartError> {
    let read = |json: Vec<u8>| serde_json::from_slice(&json).map_err(|_| StartError::DamagedIdentity);
    Ok(meta.get(PROMISE)?.map(read).transpose()?.flatten())
}

fn keep_promise(meta: &MetaStore, attempt: Attempt) -> Result<(), slipring_storage::Error> {
    let json = serde_json::to_vec(&attempt).expect("an attempt is plain data");
    meta.put(&[(PROMISE, &json)])
}
