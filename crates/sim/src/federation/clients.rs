//! The clients of a federation, and the rules about their answers.
//!
//! - `one_owner`: all answers about a name show the same value.
//! - `refusal`: a request that was refused never owns its name.
//! - `verified_read`: a verified read finds each name that had an answer before the read began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use slipring_federation::{Federation, Listed, Put, Reading, federation_of};
use slipring_model::{BucketPolicy, Error, ErrorKind};
use slipring_node::Builder;
use tokio::time::sleep;

use super::regions::Regions;
use crate::guest::{Guest, GuestClient};
use crate::violation::Violation;

/// A new name becomes popular in each such time, in milliseconds.
const NAME_EVERY_MS: u64 = 120;

#[derive(Default)]
pub(super) struct Clients {
    is_open: AtomicBool,
    answers: Mutex<Answers>,
    /// If present, the clients use a global bucket instead of names.
    regions: Option<Arc<Regions>>,
    /// If present, its clients run instead.
    guest: Option<Arc<dyn Guest>>,
}

/// Each request has a value of its own, which is also its id.
#[derive(Default)]
struct Answers {
    requests: usize,
    owners: BTreeMap<String, Bytes>,
    refused: BTreeSet<Bytes>,
    /// The requests with an id that have no outcome, by value.
    unknown: BTreeMap<String, String>,
    violation: Option<Violation>,
}

impl Clients {
    pub(super) fn of_regions(regions: Arc<Regions>) -> Self {
        Self { regions: Some(regions), ..Self::default() }
    }

    pub(super) fn of_guest(guest: Arc<dyn Guest>) -> Self {
        Self { guest: Some(guest), ..Self::default() }
    }

    pub(super) fn open(&self) {
        self.is_open.store(true, Relaxed);
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Relaxed)
    }

    pub(super) fn close(&self) {
        self.is_open.store(false, Relaxed);
    }

    /// Asks for a name, and notes the answer.
    pub(super) fn put(
        self: &Arc<Self>,
        federation: &Arc<Federation>,
        name: &str,
        value: &str,
        has_id: bool,
    ) -> BoxFuture<'static, Result<Put, Error>> {
        let (clients, names) = (Arc::clone(self), federation.names());
        let (name, value) = (name.to_owned(), format!("{value} for {name}"));
        async move {
            let is_repeat =
                has_id && clients.answers.lock().unknown.insert(value.clone(), name.clone()).is_some();
            let (key, bytes) = (name.clone(), Bytes::from(value.clone()));
            let put =
                if has_id { names.put_as(&value, key, bytes.clone()) } else { names.put(key, bytes.clone()) }
                    .await;
            let mut answers = clients.answers.lock();
            answers.requests += 1;
            match &put {
                Err(error) if is_repeat || error.kind == ErrorKind::OutcomeUnknown => return put,
                Ok(Put::Won) => answers.observe(&name, bytes),
                Ok(Put::Stored(owner)) => {
                    answers.observe(&name, owner.value.clone());
                    answers.refused.insert(bytes);
                }
                Ok(Put::Reserved(_)) | Err(_) => drop(answers.refused.insert(bytes)),
            }
            answers.unknown.remove(&value);
            put
        }
        .boxed()
    }

    /// Repeats all requests without an outcome, which must now learn it.
    pub(super) async fn repeat_unknown(self: Arc<Self>, federation: Arc<Federation>) -> Result<(), String> {
        let unknown = self.answers.lock().unknown.clone();
        let repeat = |(value, name): (&String, &String)| {
            self.put(&federation, name, value.strip_suffix(&format!(" for {name}")).unwrap_or(value), true)
        };
        let outcomes = join_all(unknown.iter().map(repeat)).await;
        outcomes.into_iter().try_for_each(|put| put.map(drop).map_err(|error| error.to_string()))
    }

    /// Checks that a cluster knows each owner without asking another, and has no open vote.
    pub(super) async fn knows_all(self: Arc<Self>, federation: Arc<Federation>) -> Result<(), String> {
        let (names, owners) = (federation.names(), self.answers.lock().owners.clone());
        let reads = join_all(owners.keys().map(|name| names.get(name.clone(), Reading::Local))).await;
        for (name, read) in owners.keys().zip(reads) {
            let owner =
                read.map_err(|error| error.to_string())?.ok_or_else(|| format!("it does not know {name}"))?;
            self.answers.lock().observe(name, owner.value);
        }
        for listed in [Listed::Reserved, Listed::Lost] {
            let listing = names.list(listed, 0, 1).await.map_err(|error| error.to_string())?;
            if let Some(name) = listing.names.first() {
                return Err(format!("{name:?} is {listed:?}"));
            }
        }
        Ok(())
    }

    pub(super) fn check_answers(&self) -> Result<(), Violation> {
        let answers = self.answers.lock();
        answers.violation.clone().map_or(Ok(()), Err)?;
        match answers.owners.values().find(|value| answers.refused.contains(*value)) {
            Some(value) => Err(Violation::new("refusal", format!("{value:?} was refused, and has the name"))),
            None => Ok(()),
        }
    }

    async fn read(&self, federation: &Arc<Federation>, name: &str, reading: Reading) {
        let was_taken = self.answers.lock().owners.contains_key(name);
        match federation.names().get(name.to_owned(), reading).await {
            Ok(Some(owner)) => self.answers.lock().observe(name, owner.value),
            Ok(None) if was_taken && reading == Reading::Verified => {
                let violation =
                    Violation::new("verified_read", format!("{name} was taken, and then read as free"));
                self.answers.lock().violation.get_or_insert(violation);
            }
            Ok(None) | Err(_) => {}
        }
    }
}

impl Answers {
    fn observe(&mut self, name: &str, value: Bytes) {
        let known = self.owners.entry(name.to_owned()).or_insert_with(|| value.clone());
        if *known != value {
            let story = format!("{name} has the owners {known:?} and {value:?}");
            self.violation.get_or_insert(Violation::new("one_owner", story));
        }
    }
}

impl Guest for Clients {
    fn install(&self, builder: Builder) -> Builder {
        slipring_federation::install(builder)
    }

    fn policy(&self) -> BucketPolicy {
        BucketPolicy::strong()
    }

    fn work(self: Arc<Self>, client: GuestClient) -> BoxFuture<'static, ()> {
        if let Some(guest) = &self.guest {
            return Arc::clone(guest).work(client);
        }
        let GuestClient { node, name: client, mut rng, journal, .. } = client;
        async move {
            let Ok(federation) = federation_of(&node) else { return };
            for number in (0_u64..).take_while(|_| self.is_open()) {
                sleep(Duration::from_millis(rng.u64(..200))).await;
                if let Some(regions) = &self.regions {
                    self.answers.lock().requests += 1;
                    regions.step(&node, &mut rng, &format!("{client}-{number}")).await;
                    continue;
                }
                // The names of a cluster that has never joined are its own.
                if federation.clusters().is_ok_and(|clusters| clusters.len() == 1) {
                    continue;
                }
                let popular = journal.now_ms() / NAME_EVERY_MS;
                if rng.u8(..3) == 0 {
                    let reading = if rng.u8(..4) == 0 { Reading::Local } else { Reading::Verified };
                    self.read(
                        &federation,
                        &format!("name-{}", popular.saturating_sub(rng.u64(..30))),
                        reading,
                    )
                    .await;
                    continue;
                }
                let (name, value) =
                    (format!("name-{}", popular + rng.u64(..2)), format!("{client}-{number}"));
                let outcome = match self.put(&federation, &name, &value, rng.bool()).await {
                    Ok(Put::Won) => "names won",
                    Ok(Put::Stored(_)) => "names found stored",
                    Ok(Put::Reserved(_)) => "names found reserved",
                    Err(error) if error.kind == ErrorKind::OutcomeUnknown => "outcomes unknown",
                    Err(_) => "refusals",
                };
                journal.count(outcome, 1);
            }
        }
        .boxed()
    }

    fn close(&self) {
        Self::close(self);
    }

    fn finish(self: Arc<Self>, _: GuestClient) -> BoxFuture<'static, bool> {
        std::future::ready(true).boxed()
    }

    fn requests(&self) -> usize {
        self.guest.as_ref().map_or_else(|| self.answers.lock().requests, |guest| guest.requests())
    }

    fn check(&self) -> Result<(), Violation> {
        self.check_answers()
    }
}
