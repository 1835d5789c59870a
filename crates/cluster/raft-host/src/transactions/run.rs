//! Runs a request as a transaction across shards, on the node of its client. A conflict only makes it begin again.
//!
//! Invariant: a client hears the result of a run, even an error, only after all shards have confirmed what that run has read.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slipring_model::{Error, ErrorKind, Moment};
use slipring_replica::fetched::{Fetched, Wanted};
use slipring_replica::locks::{Age, Mode};
use slipring_replica::{Divided, Proposal};
use slipring_requests::{Pipeline, Progress, ShardAddress, ShardRequest, check_resolved};
use slipring_service::Context;
use slipring_service::ledger::ShardWrites;
use slipring_tasks::{block_in_place, is_crowded};

use super::attempt::{Attempt, Committed, Failure, host_of};
use crate::host::ShardHost;
use crate::replica::{STOP_PATIENCE, check_moment, too_long};
use crate::shard::{BucketShards, Shard};

/// The most bytes that one transaction fetches.
const FETCHED_BYTES_MAX: usize = 256 * 1024 * 1024;
/// After its first miss, a run goes on for at most so many checks of its time, to find further ones.
const GUESSING_CHECKS_MAX: u32 = 16 * 1024;
/// It may guess for at least so long.
const GUESSING_TIME_MIN: Duration = Duration::from_millis(5);
/// A transaction with more rounds gets a new request timeout for each.
const USUAL_ROUNDS: u32 = 4;
/// The rest before the third attempt and each later one.
const RETRY_AFTER: Duration = Duration::from_millis(1);

/// A request, through all its attempts.
struct Transaction<'t> {
    shards: &'t BucketShards,
    host: &'t ShardHost,
    mode: Mode,
    age: Option<Age>,
    began: Moment,
    deadline: Moment,
    /// Whether its client has asked for a short timeout, which must not be extended.
    is_hurried: bool,
    epoch: u64,
    attempts: u32,
    /// Whether a run has needed more than a moment.
    is_long: bool,
}

/// Runs the first request of a pipeline, and then resumes the others.
pub(crate) fn begin(shards: BucketShards, to: ShardAddress, mut pipeline: Pipeline) {
    let peering = std::sync::Arc::clone(&host_of(&shards).local.peering);
    peering.tasks.spawn("transaction across shards", async move {
        let host = host_of(&shards);
        let mut transaction = Transaction::new(&shards, pipeline.deadline(), pipeline.epoch());
        transaction.is_hurried = pipeline.timeout() < host.local.timeouts.request;
        let request = pipeline.requests_mut().next().expect("the pipeline begins with the transaction");
        let result = transaction.run(request).await;
        request.set_outcome(result.as_ref().map(drop).map_err(Error::clone));
        pipeline.postpone(transaction.deadline);
        pipeline.note_ran(1);
        // The next request would only wait behind these steps.
        let finishing = result.ok().flatten().filter(Committed::has_participants).map(Committed::finish);
        let answering = async { pipeline.answer(host.requests(), to, Ok(())) };
        futures::join!(futures::future::OptionFuture::from(finishing), answering);
    });
}

/// Deletes all keys of all shards at once. Returns their number.
pub(crate) async fn flush(shards: BucketShards) -> Result<u64, Error> {
    let local = &host_of(&shards).local;
    let view = local.view();
    check_resolved(&view, shards.first().expect("a bucket has a shard").id.bucket)?;
    let mut transaction = Transaction::new(&shards, local.now().after(local.timeouts.request), view.epoch());
    drop(view);
    loop {
        let mut attempt = transaction.next_attempt().await?;
        let wanted = shards.iter().map(|shard| Wanted::Count(*shard.id.range().start())).collect();
        let flush = ShardWrites { flushes: true, ..ShardWrites::default() };
        let writes = shards.iter().map(|shard| (shard.id.number, flush.clone())).collect();
        let result = match attempt.lock(wanted, &[], &mut Fetched::new(shards.len() as u8)).await {
            Ok(()) => attempt.commit(Divided { writes, ..Divided::default() }).await,
            Err(failure) => Err(failure),
        };
        match result {
            Ok(committed) => return Ok(committed.expect("a flush writes").finish().await),
            Err(Failure::Final(error)) => return Err(error),
            Err(Failure::Aborted) => {}
        }
    }
}

impl<'t> Transaction<'t> {
    fn new(shards: &'t BucketShards, deadline: Moment, epoch: u64) -> Self {
        let host = host_of(shards);
        host.metrics.transactions.inc();
        let began = host.local.now();
        Self {
            shards,
            host,
            mode: Mode::Exclusive,
            age: None,
            began,
            deadline,
            is_hurried: false,
            epoch,
            attempts: 0,
            is_long: false,
        }
    }

    fn first_shard(&self) -> &Shard {
        self.shards.first().expect("a bucket has a shard")
    }

    async fn run(&mut self, request: &mut ShardRequest) -> Result<Option<Committed>, Error> {
        if request.is_read() {
            self.mode = Mode::Shared;
        }
        loop {
            let attempt = self.next_attempt().await?;
            match self.attempt(attempt, request).await {
                Ok(committed) => return Ok(committed),
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Aborted) => {}
            }
        }
    }

    async fn next_attempt(&mut self) -> Result<Attempt, Error> {
        if self.attempts > 1 {
            tokio::time::sleep(RETRY_AFTER).await;
        }
        if self.host.local.now() >= self.deadline {
            return Err(Error::unavailable(
                "the shards of the request did not all answer in time; nothing was done: try again, and see `slipring status`",
            ));
        }
        self.host.metrics.transaction_retries.inc_by((self.attempts > 0).into());
        self.attempts += 1;
        let attempt = Attempt::new(self.shards, self.age, self.mode, self.deadline, self.epoch);
        self.age = Some(attempt.age());
        Ok(attempt)
    }

    async fn attempt(
        &mut self,
        mut attempt: Attempt,
        request: &mut ShardRequest,
    ) -> Result<Option<Committed>, Failure> {
        let local = &self.host.local;
        let mut fetched = Fetched::new(self.shards.len() as u8);
        let mut memory = self.host.requests().clients.budget.execution().held();
        // Each run must draw the same numbers, or it would never have all its records.
        let random = u64::from_le_bytes(local.peering.own.entropy.bytes());
        let mut names = request.declared_names();
        names.sort_unstable();
        names.dedup();
        attempt
            .lock(names.into_iter().map(Wanted::Record).collect(), request.watched(), &mut fetched)
            .await?;
        let mut rounds = 0;
        let result = loop {
            self.host.metrics.transaction_rounds.inc();
            rounds += 1;
            if fetched.bytes() > FETCHED_BYTES_MAX {
                let message = "the request reads more than 256 MiB from several shards; nothing was done: split it, or give its keys \
                               the same hash tag";
                return Err(Failure::Final(Error::new(ErrorKind::Invalid, message)));
            }
            if !memory.try_set(fetched.bytes()) {
                return Err(Failure::Final(memory.refusal()));
            }
            let is_in_time = local.now() < self.deadline;
            let stalls = local.peering.stalls.count();
            let result = self.run_in_time(request, &fetched, attempt.now_ms(), random);
            // During a stall, the client may have given up and written newer values.
            let has_stalled =
                local.peering.stalls.is_waking(local.now()) || local.peering.stalls.count() != stalls;
            if (self.is_long || rounds > USUAL_ROUNDS) && is_in_time && !has_stalled && !self.is_hurried {
                self.deadline = local.now().after(local.timeouts.request);
                attempt.deadline = self.deadline;
            }
            if !fetched.has_missed() {
                break result;
            }
            if local.now().since(self.began) > local.timeouts.script.max(local.timeouts.request) {
                return Err(Failure::Final(too_long(self.first_shard(), local.timeouts.script)));
            }
            let wanted = fetched.take_missing();
            attempt.lock(wanted, &[], &mut fetched).await?;
        };
        match result {
            // A read may remove expired fields.
            Ok(divided) if self.mode == Mode::Shared && !divided.writes.is_empty() => {
                self.mode = Mode::Exclusive;
                Err(Failure::Aborted)
            }
            Ok(divided) => attempt.commit(divided).await,
            Err(error) => attempt.commit(Divided::default()).await.and(Err(Failure::Final(error))),
        }
    }

    /// Runs the request for a moment, and otherwise on a thread without other tasks.
    fn run_in_time(
        &mut self,
        request: &mut ShardRequest,
        fetched: &Fetched,
        now_ms: u64,
        random: u64,
    ) -> Result<Divided, Error> {
        let local = &self.host.local;
        if !self.is_long && !request.is_large() {
            let began = local.now();
            let is_late = Cell::new(false);
            let check_time = || check_moment(local, began).inspect_err(|_| is_late.set(true));
            let result = self.run_once(request, fetched, now_ms, random, &check_time);
            if result.is_ok() || !is_late.get() || fetched.has_missed() {
                return result;
            }
            self.is_long = true;
        }
        let began = local.now();
        let limit = if is_crowded() { local.timeouts.script_within_request() } else { local.timeouts.script };
        let check_time = || match local.now().since(began) {
            took if took >= limit => Err(too_long(self.first_shard(), limit)),
            took if took >= STOP_PATIENCE && self.host.is_stopping.load(Ordering::Relaxed) => {
                Err(Error::unavailable("the node is stopping; nothing was done: try again"))
            }
            _ => Ok(()),
        };
        block_in_place(|| self.run_once(request, fetched, now_ms, random, &check_time))
    }

    fn run_once(
        &self,
        request: &mut ShardRequest,
        fetched: &Fetched,
        now_ms: u64,
        random: u64,
        check_time: &dyn Fn() -> Result<(), Error>,
    ) -> Result<Divided, Error> {
        let local = &self.host.local;
        let view = local.view();
        let id = self.first_shard().id.bucket;
        let bucket = view.bucket(id).ok_or_else(slipring_replica::switching)?.bucket.shard();
        let mut proposal = Proposal::across_shards(
            bucket,
            fetched,
            Context { now_ms, random, ..local.context(&bucket.spec) },
        );
        proposal.allow_objects();
        proposal.allow_detaching();
        if view.layout.records_edits(id) {
            proposal.record_edits();
        }
        // On keys that only seem absent, a script may loop for ever. So it guesses no longer than it has run before.
        let began = local.now();
        let guessing = Cell::new(None);
        let check_time = || {
            if fetched.has_missed() {
                let now = local.now();
                let (until, checks) =
                    guessing.get().unwrap_or((now.after(now.since(began).max(GUESSING_TIME_MIN)), 0));
                guessing.set(Some((until, checks + 1)));
                if now >= until || checks >= GUESSING_CHECKS_MAX || fetched.has_missed_enough() {
                    return Err(Error::unavailable("the request needs further records"));
                }
            }
            check_time()
        };
        match request.run((self.host.requests(), &view, bucket), &mut proposal, &check_time)? {
            _ if fetched.has_missed() => Ok(Divided::default()),
            Progress::Done => proposal.divide(),
            Progress::Later => Err(Error::unavailable(
                "the request could not run across shards; nothing was done: try again",
            )),
        }
    }
}
