//! The strong bucket with the votes and the document of this cluster, and this node's copy of the document.
//!
//! The copy may be old. That is safe, because the bucket checks the seat and the epoch of each vote itself.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_discovery::Discovery;
use slipring_model::{BucketId, BucketPolicy, Error, ErrorKind};
use slipring_names::Response;
use slipring_names::acceptor::{
    ACCEPTOR, Acceptor, Answer, Ask, Call, Claim, GATE, Progress, Record, Request, Seat,
};
use slipring_node::{CallOptions, Dialect, Internals, Node};
use slipring_service::Service;
use slipring_tasks::Boxed;
use tokio::sync::{Notify, watch};

use crate::limits::BATCH_NAMES_MAX;
use crate::state::State;

/// The name of the bucket that the first name or invitation creates.
pub const BUCKET: &str = "names";
/// The most attempts of a request that other nodes get ahead of.
const ATTEMPTS_MAX: usize = 32;

pub(crate) struct Store {
    pub(crate) node: Node,
    /// Lists the nodes of all clusters.
    pub(crate) rendezvous: Mutex<Option<Arc<dyn Discovery>>>,
    /// Asks for a new copy of the document.
    pub(crate) is_outdated: Notify,
    state: watch::Sender<Option<Arc<State>>>,
    known: Mutex<Known>,
}

/// The latest numbers that a bucket has reported.
#[derive(Default)]
struct Known {
    bucket: Option<BucketId>,
    /// The version of the copy.
    version: u64,
    page: u64,
    logged: u64,
}

impl Store {
    pub(crate) fn new(node: Node) -> Self {
        let (is_outdated, state, known) = Default::default();
        Self { node, rendezvous: Mutex::default(), is_outdated, state, known }
    }

    /// The region in the settings of the cluster.
    pub(crate) fn region(&self) -> String {
        self.node.cluster_settings().region.clone()
    }

    /// The first bucket of the service. So an operator can give it another name, if a program uses [`BUCKET`].
    pub(crate) fn bucket(&self) -> Option<BucketId> {
        let is_ours = |policy: &BucketPolicy| policy.service == Acceptor::NAME && policy.shards == Some(1);
        self.node.layout().buckets().iter().find(|(_, entry)| is_ours(&entry.policy)).map(|(id, _)| *id)
    }

    /// Whether this node leads the shard, and so does the background work of the cluster.
    pub(crate) fn is_leader(&self) -> bool {
        let Some(bucket) = self.bucket() else { return false };
        self.node
            .shards()
            .iter()
            .any(|shard| shard.bucket == bucket.0 && shard.leader == Some(self.node.id()))
    }

    /// This node's copy of the document.
    pub(crate) fn copy(&self) -> Option<Arc<State>> {
        self.state.borrow().clone()
    }

    pub(crate) fn copies(&self) -> watch::Receiver<Option<Arc<State>>> {
        self.state.subscribe()
    }

    /// A number of names that the log of this cluster has reached.
    pub(crate) fn logged(&self) -> u64 {
        self.known.lock().logged
    }

    /// The present document and counters. `None` if the cluster has none yet.
    pub(crate) fn load(&self) -> Boxed<'_, Result<Option<(Arc<State>, Progress)>, Error>> {
        Boxed::new(async move {
            let Some(bucket) = self.bucket() else {
                self.state.send_if_modified(|copy| copy.take().is_some());
                return Ok(None);
            };
            let (Answer::State(bytes), progress) = self.call(bucket, Request::Load).await? else {
                return Err(wrong_answer());
            };
            if bytes.is_empty() {
                return Ok(None);
            }
            let mut state: State = serde_json::from_slice(&bytes).map_err(|_| unreadable())?;
            // No part of the node may see the addresses of the original's regions.
            let layout = self.node.layout();
            if layout.original().is_some() && state.clone != Some(layout.cluster()) {
                state.adopt_as_clone(layout.cluster(), u64::from_le_bytes(self.node.random()));
                self.save(bucket, progress.version, state).await?;
                return self.load().await;
            }
            let state = Arc::new(state);
            self.keep(bucket, progress.version, &state);
            Ok(Some((state, progress)))
        })
    }

    /// As [`Store::load`], but creates the bucket and the document if they are missing.
    pub(crate) async fn open(&self) -> Result<(Arc<State>, Progress), Error> {
        if let Some(loaded) = self.load().await? {
            return Ok(loaded);
        }
        let mut policy = BucketPolicy { service: Acceptor::NAME.to_owned(), ..BucketPolicy::strong() };
        if self.node.cluster_settings().dialect == Dialect::Replicator {
            // A cluster with fewer nodes stores a copy on each.
            policy.replicas = slipring_model::limits::REPLICAS_MAX;
        }
        if self.bucket().is_none() {
            Internals::of(&self.node)
                .create_application_bucket(BUCKET, policy)
                .await
                .map_err(without_effect)?;
        }
        let mut state = State::new(u64::from_le_bytes(self.node.random()));
        state.region = self.region();
        self.save(self.bucket().ok_or_else(name_is_used)?, 0, state).await.map_err(without_effect)?;
        self.load().await?.ok_or_else(missing)
    }

    /// Changes the document. `change` runs again if another node has got ahead.
    pub(crate) async fn update<T>(
        &self,
        mut change: impl FnMut(&mut State) -> Result<T, Error>,
    ) -> Result<T, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let bucket = self.bucket().ok_or_else(missing)?;
            let (before, progress) = self.load().await?.ok_or_else(missing)?;
            let mut state = State::clone(&before);
            let result = change(&mut state)?;
            let changes_exclusion = state.is_excluded() != before.is_excluded();
            if state == *before || self.save(bucket, progress.version, state).await? {
                if changes_exclusion {
                    self.publish_exclusion().await;
                }
                return Ok(result);
            }
        }
        Err(busy())
    }

    /// Lets the global buckets reject writes exactly while this cluster is excluded. The upkeep repeats a failed attempt.
    pub(crate) async fn publish_exclusion(&self) {
        let is_excluded = self.copy().is_some_and(|state| state.is_excluded());
        if let Err(error) = Internals::of(&self.node).set_excluded(is_excluded).await {
            tracing::debug!(%error, is_excluded, "the layout does not record the standing of this cluster yet");
        }
    }

    /// As [`Store::update`], unless the cluster has another seat.
    pub(crate) async fn update_as(
        &self,
        seat: Seat,
        mut change: impl FnMut(&mut State),
    ) -> Result<(), Error> {
        let as_seat = |state: &mut State| (state.seat() == seat).then(|| change(state)).ok_or_else(outdated);
        self.update(as_seat).await
    }

    /// Answers the first questions, or all.
    pub(crate) async fn ask(&self, seat: Seat, asks: Vec<Ask>) -> Result<Vec<Response<Claim>>, Error> {
        match self.call_own(Request::Ask(seat, asks)).await?.0 {
            Answer::Responses(responses) => Ok(responses),
            _ => {
                self.is_outdated.notify_one();
                Err(outdated())
            }
        }
    }

    pub(crate) async fn overrule(&self, seat: Seat, name: Bytes, claim: Claim) -> Result<(), Error> {
        self.call_own(Request::Overrule(seat, name, claim)).await.map(drop)
    }

    /// Brings all names into pages.
    pub(crate) async fn seal(&self) -> Result<Progress, Error> {
        Ok(self.call_own(Request::Seal).await?.1)
    }

    /// The first pages of a range, or all.
    pub(crate) async fn pages(&self, numbers: Range<u64>) -> Result<Vec<Vec<Bytes>>, Error> {
        let (Answer::Pages(pages), _) = self.call_own(Request::Pages(numbers)).await? else {
            return Err(wrong_answer());
        };
        Ok(pages)
    }

    /// The records of the first names, or of all.
    pub(crate) async fn first_records(&self, names: &[Bytes]) -> Result<Vec<Record>, Error> {
        let request = Request::Inspect(names.iter().take(BATCH_NAMES_MAX).cloned().collect());
        let (Answer::Records(records), _) = self.call_own(request).await? else { return Err(wrong_answer()) };
        Ok(records)
    }

    pub(crate) fn record<'a>(&'a self, name: &'a Bytes) -> Boxed<'a, Result<Record, Error>> {
        Boxed::new(async move {
            self.first_records(std::slice::from_ref(name)).await?.pop().ok_or_else(wrong_answer)
        })
    }

    /// Returns `false` if the document has another version.
    fn save(&self, bucket: BucketId, version: u64, state: State) -> Boxed<'_, Result<bool, Error>> {
        Boxed::new(async move {
            let bytes = serde_json::to_vec(&state).expect("the document is plain data").into();
            let (answer, progress) =
                self.call(bucket, Request::Save { version, state: bytes, terms: state.terms() }).await?;
            if answer == Answer::Done {
                self.keep(bucket, progress.version, &Arc::new(state));
            }
            Ok(answer == Answer::Done)
        })
    }

    fn keep(&self, bucket: BucketId, version: u64, state: &Arc<State>) {
        let mut known = self.known.lock();
        if known.bucket == Some(bucket) && known.version < version {
            known.version = version;
            // Most versions only move the cursors of the background work, and must not wake each proposer.
            self.state.send_if_modified(|copy| {
                let before = copy.replace(Arc::clone(state));
                before.is_none_or(|before| before.terms() != state.terms() || before.issuer != state.issuer)
            });
        }
    }

    async fn call_own(&self, request: Request) -> Result<(Answer, Progress), Error> {
        self.call(self.bucket().ok_or_else(missing)?, request).await
    }

    fn call(&self, bucket: BucketId, request: Request) -> Boxed<'_, Result<(Answer, Progress), Error>> {
        Boxed::new(async move {
            for _ in 0..ATTEMPTS_MAX {
                let call = Call { page: self.known.lock().page, request: request.clone() };
                let reply = self.node.call(&ACCEPTOR, bucket, GATE, call, CallOptions::default()).await?;
                self.note(bucket, reply.progress);
                match reply.answer {
                    Answer::WrongPage => {}
                    Answer::Unreadable => return Err(unreadable()),
                    answer => return Ok((answer, reply.progress)),
                }
            }
            Err(busy())
        })
    }

    fn note(&self, bucket: BucketId, progress: Progress) {
        let mut known = self.known.lock();
        // Numbers of buckets only rise, so a late answer of a deleted one does not count.
        if known.bucket < Some(bucket) || known.bucket != Some(bucket) && self.bucket() == Some(bucket) {
            *known = Known { bucket: Some(bucket), ..Known::default() };
        }
        if known.bucket == Some(bucket) {
            (known.page, known.logged) = (known.page.max(progress.pages), known.logged.max(progress.logged));
        }
    }
}

/// The error of a step that comes before any vote.
pub(crate) fn without_effect(error: Error) -> Error {
    match error.kind {
        ErrorKind::OutcomeUnknown => {
            Error::unavailable("the bucket of names does not answer; nothing was done: try again")
        }
        _ => error,
    }
}

pub(crate) fn outdated() -> Error {
    Error::unavailable("the cluster has changed its place in the federation; try again")
}

fn missing() -> Error {
    Error::unavailable("the cluster has no bucket of names; nothing was done")
}

fn name_is_used() -> Error {
    let message = format!(
        "the bucket \"{BUCKET}\" has other data; nothing was done: create one for unique names with `slipring bucket create \
         NAME --preset strong --set service={}`",
        Acceptor::NAME
    );
    Error::new(ErrorKind::Invalid, message)
}

fn busy() -> Error {
    Error::new(
        ErrorKind::Overloaded,
        "other nodes keep changing the bucket of names; nothing was done: try again",
    )
}

fn unreadable() -> Error {
    Error::new(
        ErrorKind::Corrupt,
        "this node cannot read the bucket of names, because a later release has written it: upgrade",
    )
}

fn wrong_answer() -> Error {
    Error::new(
        ErrorKind::Internal,
        "the bucket of names gave an answer of the wrong kind; please report this bug",
    )
}
