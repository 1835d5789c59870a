//! Batches: consecutive commands of a pipeline that go to the executor as one request.
//!
//! The commands of a batch have one shard or one hash tag, and run in order. So those on one key share a round trip and a sync.
//! Commands for strings join only the batch of a hot key, because they cost less in a turn.
//!
//! Invariant: each command runs at most once. If a batch has had no effect, its commands run again one by one, so that the error of one
//! is not that of the others.

use std::collections::VecDeque;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Slot, limits};
use slipring_node::{Call, CallOptions};
use slipring_resp::Command;

use super::Session;
use super::waiting::Content;
use crate::executor::EXECUTOR;
use crate::executor::message::{Request, Response};
use crate::spec::flags::BLOCKING;
use crate::spec::{Spec, keys};

/// A batch takes no more commands once it has so many, or so many bytes.
const COMMANDS_MAX: usize = 64;
const BYTES_MAX: usize = 256 * 1024;

/// The batches of one connection with unwritten replies, in order.
#[derive(Default)]
pub(super) struct Batches {
    sent: VecDeque<Batch>,
    open: Option<Batch>,
}

struct Batch {
    /// The first key of its first command.
    key: Bytes,
    /// The shard or the slot of its keys.
    place: u16,
    bytes: usize,
    /// The commands without a response.
    requests: Vec<Request>,
    pending: Option<Call<Vec<Response>>>,
    responses: std::vec::IntoIter<Response>,
    /// The failure that all of `requests` share.
    failure: Option<Error>,
    /// Whether they must run one by one.
    is_divided: bool,
    /// Whether it takes the commands for strings on its first key. No other pending command uses that key.
    is_hot: bool,
}

impl Batch {
    fn new(key: Bytes, place: u16) -> Self {
        Self {
            key,
            place,
            bytes: 0,
            requests: Vec::new(),
            pending: None,
            responses: Vec::new().into_iter(),
            failure: None,
            is_divided: false,
            is_hot: false,
        }
    }

    fn takes(&self, place: u16) -> bool {
        self.place == place && self.requests.len() < COMMANDS_MAX && self.bytes < BYTES_MAX
    }
}

impl Session {
    /// Whether a command follows the pending ones on its keys within their batch, so that it need not wait for them.
    #[inline]
    pub(crate) fn joins_batch(&self, spec: &Spec, command: &Command) -> bool {
        let Some(open) = &self.waiting.batches.open else { return false };
        let is_hot = open.is_hot
            && spec.is_of_strings()
            && keys(spec, command).eq([&open.key])
            && command.iter().map(Bytes::len).sum::<usize>() <= limits::TURN_ITEM_BYTES_MAX;
        let follows_all = open.requests.len() == self.waiting.len()
            && !spec.has(BLOCKING)
            && (spec.needs_executor() || spec.is_of_any_kind());
        (is_hot || follows_all) && open.takes(self.place_of(keys(spec, command).next()))
    }

    /// Whether the commands on a key would wait for each other, and a batch would spare them that.
    pub(crate) fn needs_hot_batch(&self, key: &Bytes) -> bool {
        let is_its_own = |open: &Batch| open.is_hot && open.key == key && open.takes(open.place);
        self.waiting.touches(key)
            && !self.waiting.batches.open.as_ref().is_some_and(is_its_own)
            && self.choices.options == CallOptions::default()
            && self.node.gains_from_batch(self.bucket, key)
    }

    /// Opens the batch for a hot key. The session must have all its replies.
    pub(crate) fn open_hot_batch(&mut self, key: Bytes) {
        let place = self.place_of(Some(&key));
        self.waiting.batches.open = Some(Batch { is_hot: true, ..Batch::new(key, place) });
    }

    /// As [`Self::send_batch`], but the batch of a hot key stays open beside commands on other keys.
    #[inline]
    pub(super) fn send_batch_unless_hot(&mut self) {
        if self.waiting.batches.open.as_ref().is_some_and(|open| !open.is_hot) {
            self.send_batch();
        }
    }

    /// Sends the batch that is open for more commands.
    #[inline]
    pub(crate) fn send_batch(&mut self) {
        if let Some(mut batch) = self.waiting.batches.open.take().filter(|open| !open.requests.is_empty()) {
            batch.pending = Some(self.send_all(&batch.key, &batch.requests));
            self.waiting.batches.sent.push_back(batch);
        }
    }

    /// Adds a command to a batch, and queues its reply.
    pub(super) fn add_to_batch(&mut self, key: Option<&Bytes>, request: Request) {
        let place = self.place_of(key);
        if self.waiting.batches.open.as_ref().is_some_and(|open| !open.takes(place)) {
            self.send_batch();
        }
        self.waiting.push(Content::Batched { is_write: !request.is_read });
        let open = self
            .waiting
            .batches
            .open
            .get_or_insert_with(|| Batch::new(key.cloned().unwrap_or_default(), place));
        if let Some(key) = key.filter(|_| !open.requests.is_empty()) {
            // The batch itself counts as its first write, or else as its first read.
            let is_read = request.is_read || open.requests.iter().all(|earlier| earlier.is_read);
            self.node.note_shared_use(self.bucket, key, is_read);
        }
        open.bytes += request.bytes();
        open.requests.push(request);
    }

    /// Waits for the response to the oldest command in a batch.
    pub(super) async fn next_of_batch(&mut self) -> Result<Response, Error> {
        self.send_batch();
        let mut batch = self.waiting.batches.sent.pop_front().expect("each such reply has its batch");
        if batch.responses.len() == 0 && batch.failure.is_none() {
            self.run_batch(&mut batch).await;
        }
        let result = batch.responses.next().ok_or_else(|| {
            batch.requests.remove(0);
            batch.failure.clone().expect("a batch that has run has responses or a failure")
        });
        self.release(result.as_ref().map_or(0, Response::bytes));
        if batch.is_divided {
            batch.failure = None;
        }
        if batch.responses.len() + batch.requests.len() > 0 {
            self.waiting.batches.sent.push_front(batch);
        }
        result
    }

    /// Gets the responses to some of the first commands. The executor leaves the others if it has worked for a while.
    async fn run_batch(&mut self, batch: &mut Batch) {
        loop {
            let count = if batch.is_divided { 1 } else { batch.requests.len() };
            let requests = batch.requests.split_at(count).0;
            let pending = batch.pending.take().unwrap_or_else(|| self.send_all(&batch.key, requests));
            match pending.await {
                Ok(responses) if (1..=count).contains(&responses.len()) => {
                    batch.requests.drain(..responses.len());
                    self.waiting.value_bytes += responses.iter().map(Response::bytes).sum::<usize>();
                    return batch.responses = responses.into_iter();
                }
                Err(error) if count > 1 && !is_shared(&error) => batch.is_divided = true,
                failed => return batch.failure = Some(failed.err().unwrap_or_else(Response::missing)),
            }
        }
    }

    fn send_all(&self, key: &Bytes, requests: &[Request]) -> Call<Vec<Response>> {
        if requests.iter().any(|request| !request.is_read)
            && let Err(error) = self.staleness.check_write(&self.node)
        {
            return Call::Ready(Err(error));
        }
        self.node.call(&EXECUTOR, self.bucket, key.clone(), requests.to_vec(), self.choices.options)
    }

    fn place_of(&self, key: Option<&Bytes>) -> u16 {
        let slot = || Slot::of(key.map_or(&[], |key| key));
        match self.node.shard_count(self.bucket) {
            Some(1) => 0,
            Some(shards) => slot().start().shard(shards).into(),
            None => slot().0,
        }
    }
}

/// Whether the failure of a batch holds for each of its commands: they may have run, or the bucket does not answer.
fn is_shared(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::OutcomeUnknown | ErrorKind::Unavailable)
}
