//! Runs requests as a transaction across shards, on the node of their clients. A conflict only makes it begin again.
//!
//! Invariant: a client hears the result of a run, even an error, only after all shards have confirmed what that run has read.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use slipring_model::{Error, ErrorKind, Moment};
use slipring_replica::fetched::{Fetched, Wanted};
use slipring_replica::locks::{Age, Mode};
use slipring_replica::{Divided, Proposal, ShardState, View, Workspace};
use slipring_requests::{Progress, Site, TransactionItem, check_resolved};
use slipring_ring::SplitStage;
use slipring_service::Context;
use slipring_service::ledger::ShardWrites;
use slipring_tasks::{block_in_place, is_crowded, may_wait_in_place};
use tokio::sync::oneshot;

use super::attempt::{Attempt, Committed, Failure, Renewal, host_of};
use super::chase::{LINK_RECORDS_MAX, SHORT_ROUNDS_MIN, chase};
use super::moves;
use crate::group::Group;
use crate::host::ShardHost;
use crate::replica::{STOP_PATIENCE, too_long};
use crate::shard::{BucketShards, Shard, latest};
use crate::uses;

/// After its first missing record, a run continues for at most this many time checks, to find further missing records.
const GUESSING_CHECKS_MAX: u32 = 16 * 1024;
/// A run may take this long on a worker, and may guess for at least this long. That must be enough to compile a large script.
const QUICK_RUN: Duration = Duration::from_millis(25);
/// A group runs no further request after this time, or after it has changed `GROUP_BYTES`.
const GROUP_TIME: Duration = Duration::from_millis(5);
const GROUP_BYTES: usize = 1024 * 1024;
/// After this many rounds, a transaction gets a new request timeout for each further round.
const USUAL_ROUNDS: u32 = 4;
/// A group of several clients gets no guesses for its missing records, so it disbands after this many rounds.
const SHARED_ROUNDS_MAX: u32 = 64;
/// For this long, a transaction begins again if a key expires while it takes its first locks.
const EXPIRY_PATIENCE: Duration = Duration::from_millis(500);
/// The backoff before the third attempt and each later one.
const RETRY_AFTER: Duration = Duration::from_millis(1);

/// A group of requests, through all its attempts.
pub(super) struct Transaction<'t> {
    shards: &'t BucketShards,
    host: &'t ShardHost,
    mode: Mode,
    age: Option<Age>,
    began: Moment,
    pub(super) deadline: Moment,
    pub(super) renewal: Renewal,
    epoch: u64,
    attempts: u32,
    /// Whether a run has needed more than `QUICK_RUN`.
    is_long: bool,
    /// Dropped right before the transaction asks for its first votes.
    pub(super) before_votes: Option<oneshot::Sender<()>>,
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
        let shards = transaction.shards;
        let wanted = shards.iter().map(|shard| Wanted::Count(*shard.id.range().start())).collect();
        let flush = ShardWrites { flushes: true, ..ShardWrites::default() };
        let writes = shards.iter().map(|shard| (shard.id.number, flush.clone())).collect();
        let result = match attempt.lock(wanted, &[], |_, _, _| {}).await {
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

/// Copies the object of a key into the half that the key will have after the coming split.
pub(crate) async fn recall(shards: &BucketShards, name: Bytes) -> Result<(), Error> {
    let local = &host_of(shards).local;
    let mut transaction =
        Transaction::new(shards, local.now().after(local.timeouts.request), local.view().epoch());
    loop {
        let attempt = transaction.next_attempt().await?;
        match transaction.recall(attempt, &name).await {
            Ok(committed) => {
                OptionFuture::from(committed.map(Committed::finish)).await;
                return Ok(());
            }
            Err(Failure::Final(error)) => return Err(error),
            Err(Failure::Aborted) => {}
        }
    }
}

impl<'t> Transaction<'t> {
    pub(super) fn new(shards: &'t BucketShards, deadline: Moment, epoch: u64) -> Self {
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
            renewal: Renewal { is_hurried: false, stalls: host.local.peering.stalls.count() },
            epoch,
            attempts: 0,
            is_long: false,
            before_votes: None,
        }
    }

    fn first_shard(&self) -> &Shard {
        self.shards.first().expect("a bucket has a shard")
    }

    pub(super) async fn run(&mut self, group: &mut Group) -> Result<Option<Committed>, Error> {
        if group.requests().all(|request| request.is_read()) {
            self.mode = Mode::Shared;
        }
        loop {
            let attempt = self.next_attempt().await?;
            match self.attempt(attempt, group).await {
                Ok(committed) => return Ok(committed),
                Err(Failure::Final(error)) => return Err(error),
                // Only a further run can have an effect, and that run notices a `SCRIPT KILL`.
                Err(Failure::Aborted) => group.set_between_runs(true),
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
        self.shards = latest(self.shards);
        let attempt = Attempt::new(self.shards, self.age, self.mode, self.deadline, self.epoch);
        self.age = Some(attempt.age());
        Ok(attempt)
    }

    async fn attempt(
        &mut self,
        mut attempt: Attempt,
        group: &mut Group,
    ) -> Result<Option<Committed>, Failure> {
        let mut fetched = self.fetch_declared(&mut attempt, group).await?;
        let (attempt, result) = self.run_in_rounds(attempt, group, &mut fetched).await?;
        match result {
            // A read may remove expired fields.
            Ok(divided) if self.mode == Mode::Shared && !divided.writes.is_empty() => {
                self.mode = Mode::Exclusive;
                Err(Failure::Aborted)
            }
            Ok(divided) => self.commit(attempt, divided, fetched).await,
            Err(error) => attempt.commit(Divided::default()).await.and(Err(Failure::Final(error))),
        }
    }

    /// Locks and reads the keys that the requests name or watch.
    async fn fetch_declared(&self, attempt: &mut Attempt, group: &mut Group) -> Result<Fetched, Failure> {
        let mut fetched = Fetched::new(self.shards.len() as u8);
        if group.has_one_client() {
            fetched.allow_guesses();
        }
        let watched: Vec<_> = group
            .requests()
            .flat_map(|item| item.transaction().map_or(&[][..], TransactionItem::watched).to_vec())
            .collect();
        let wanted = group.declared_names().into_iter().map(question_for(attempt, group)).collect();
        attempt.lock(wanted, &watched, |shard, revision, found| fetched.add(shard, revision, found)).await?;
        // Another shard may have removed a key with the same deadline, and a client must see both keys or neither.
        if self.host.local.now().since(self.began) < EXPIRY_PATIENCE
            && attempt.judged_within().is_some_and(|times| fetched.has_deadline_in(&times))
        {
            return Err(Failure::Aborted);
        }
        Ok(fetched)
    }

    /// Runs the requests and fetches what they have missed, until a run has had all its records. Returns the result of that run.
    async fn run_in_rounds(
        &mut self,
        mut attempt: Attempt,
        group: &mut Group,
        fetched: &mut Fetched,
    ) -> Result<(Attempt, Result<Divided, Error>), Failure> {
        let local = &self.host.local;
        // Each run must draw the same random numbers, or it would never have all its records.
        let random = u64::from_le_bytes(local.peering.own.entropy.bytes());
        let mut rounds = 0;
        let mut short_rounds = 0;
        loop {
            self.host.metrics.transaction_rounds.inc();
            rounds += 1;
            attempt.keep(fetched.bytes())?;
            let is_in_time = local.now() < self.deadline;
            let now_ms = attempt.now_ms();
            let may_chase = short_rounds >= SHORT_ROUNDS_MIN && group.has_one_client() && may_wait_in_place();
            let mut result = if may_chase { None } else { self.run_briefly(group, fetched, now_ms, random) };
            if result.is_none() {
                // After a lost lock, the records may be from two states. A script could loop on those, and keep its other locks.
                group.set_between_runs(true);
                attempt.confirm_locks().await?;
                if may_chase && may_wait_in_place() {
                    let run = |fetched: &Fetched| drop(self.run_apart(group, fetched, now_ms, random));
                    let chased = chase(attempt, self.renewal, fetched, run);
                    group.set_between_runs(true);
                    short_rounds = 0;
                    attempt = chased.inspect_err(|_| _ = self.renew_deadline())?;
                } else {
                    result = Some(self.run_apart(group, fetched, now_ms, random));
                }
            }
            if (self.is_long || rounds > USUAL_ROUNDS) && is_in_time {
                attempt.deadline = self.renew_deadline();
            }
            if let Some(result) = result.filter(|_| !fetched.has_missed()) {
                return Ok((attempt, result));
            }
            self.check_further_round(group, rounds).map_err(Failure::Final)?;
            let missed = fetch_missed(&mut attempt, group, fetched).await?;
            short_rounds = if missed <= LINK_RECORDS_MAX { short_rounds + 1 } else { 0 };
        }
    }

    fn check_further_round(&self, group: &Group, rounds: u32) -> Result<(), Error> {
        let local = &self.host.local;
        if local.now().since(self.began) > local.timeouts.script.max(local.timeouts.request) {
            return Err(too_long(self.first_shard(), local.timeouts.script));
        }
        if rounds >= SHARED_ROUNDS_MAX && !group.has_one_client() {
            return Err(Error::unavailable("the requests must run alone; nothing was done"));
        }
        Ok(())
    }

    async fn commit(
        &mut self,
        mut attempt: Attempt,
        mut divided: Divided,
        fetched: Fetched,
    ) -> Result<Option<Committed>, Failure> {
        moves::copy(&mut attempt, &mut divided, self.shards.len() as u8, || self.renew_deadline()).await?;
        if self.before_votes.take().is_some() {
            tokio::task::yield_now().await;
        }
        let now_ms = attempt.now_ms();
        let committed = attempt.commit(divided).await?;
        uses::note_after_transaction(self.host, self.first_shard().id.bucket, &fetched.take_uses(), now_ms);
        Ok(committed)
    }

    async fn recall(&mut self, mut attempt: Attempt, name: &Bytes) -> Result<Option<Committed>, Failure> {
        let mut fetched = Fetched::new(self.shards.len() as u8);
        let random = u64::from_le_bytes(self.host.local.peering.own.entropy.bytes());
        let mut wanted = vec![Wanted::Record(name.clone())];
        let mut divided = loop {
            attempt.lock(wanted, &[], |shard, revision, found| fetched.add(shard, revision, found)).await?;
            let view = self.host.local.view();
            let mut workspace = Workspace::default();
            let (_, mut proposal) =
                self.propose(&view, &fetched, attempt.now_ms(), random, &mut workspace)?;
            let divided = proposal.recall_object(name).and_then(|()| proposal.divide());
            if !fetched.has_missed() {
                break divided?;
            }
            wanted = fetched.take_missing();
        };
        moves::copy(&mut attempt, &mut divided, self.shards.len() as u8, || self.renew_deadline()).await?;
        attempt.commit(divided).await
    }

    fn propose<'p>(
        &self,
        view: &'p View,
        fetched: &'p Fetched,
        now_ms: u64,
        random: u64,
        workspace: &'p mut Workspace,
    ) -> Result<(&'p ShardState, Proposal<'p>), Error> {
        let id = self.first_shard().id.bucket;
        let known = view.bucket(id).ok_or_else(slipring_replica::switching)?;
        let bucket = known.bucket.shard();
        let mut proposal = Proposal::across_shards(
            bucket,
            fetched,
            Context { now_ms, random, ..self.host.local.context(&bucket.policy) },
            workspace,
        );
        proposal.allow_detaching();
        if view.layout.has_used(slipring_types::PACKING_LEVEL) {
            proposal.allow_packing();
        }
        if view.layout.records_edits(id) {
            proposal.record_edits();
        }
        // The shards of this attempt may be the parents of those in the view.
        let is_preparing = matches!(view.layout.split_stage(id), Some(SplitStage::Preparing { .. }));
        proposal.prepare_for_shards(known.shards.unwrap_or(1) << u8::from(is_preparing));
        Ok((bucket, proposal))
    }

    /// Gives a transaction that makes progress a new request timeout.
    fn renew_deadline(&mut self) -> Moment {
        self.deadline = self.renewal.deadline(&self.host.local).unwrap_or(self.deadline);
        self.deadline
    }

    /// Runs the group for at most `QUICK_RUN`. Returns `None` if it needs a thread without other tasks.
    fn run_briefly(
        &mut self,
        group: &mut Group,
        fetched: &Fetched,
        now_ms: u64,
        random: u64,
    ) -> Option<Result<Divided, Error>> {
        if self.is_long
            || group.requests().any(|item| item.transaction().is_some_and(TransactionItem::is_large))
        {
            return None;
        }
        let local = &self.host.local;
        let began = local.now();
        let is_late = Cell::new(false);
        let check_time = || {
            is_late.set(local.now().since(began) >= QUICK_RUN);
            if is_late.get() { Err(Error::unavailable("the request needs more time")) } else { Ok(()) }
        };
        let result = self.run_once(group, fetched, now_ms, random, &check_time);
        self.is_long = result.is_err() && is_late.get() && !fetched.has_missed() && !group.is_shared();
        (!self.is_long).then_some(result)
    }

    fn run_apart(
        &self,
        group: &mut Group,
        fetched: &Fetched,
        now_ms: u64,
        random: u64,
    ) -> Result<Divided, Error> {
        let local = &self.host.local;
        let began = local.now();
        let limit = if is_crowded() { local.timeouts.script_within_request() } else { local.timeouts.script };
        let check_time = || match local.now().since(began) {
            took if took >= limit => Err(too_long(self.first_shard(), limit)),
            took if took >= STOP_PATIENCE && self.host.is_stopping.load(Ordering::Relaxed) => {
                Err(Error::unavailable("the node is stopping; nothing was done: try again"))
            }
            _ => Ok(()),
        };
        block_in_place(|| self.run_once(group, fetched, now_ms, random, &check_time))
    }

    fn run_once(
        &self,
        group: &mut Group,
        fetched: &Fetched,
        now_ms: u64,
        random: u64,
        check_time: &dyn Fn() -> Result<(), Error>,
    ) -> Result<Divided, Error> {
        let local = &self.host.local;
        let view = local.view();
        // The uses of an earlier run do not count.
        fetched.take_uses();
        let mut workspace = Workspace::default();
        let (bucket, mut proposal) = self.propose(&view, fetched, now_ms, random, &mut workspace)?;
        let site = Site { requests: self.host.requests(), view: &view, bucket };
        // On keys that only seem absent, or on records whose locks were not confirmed, a script may loop for ever. So after its first
        // miss, or its last fetch, it goes on no longer than it has run before.
        let began = local.now();
        let guessing = Cell::new(None);
        let confirmed_count = fetched.count();
        let last_count = Cell::new(confirmed_count);
        let check_time = || {
            let count = fetched.count();
            if last_count.replace(count) != count {
                guessing.set(None);
            }
            if fetched.has_missed() || count > confirmed_count {
                let now = local.now();
                let (until, checks) =
                    guessing.get().unwrap_or((now.after(now.since(began).max(QUICK_RUN)), 0));
                guessing.set(Some((until, checks + 1)));
                if now >= until || checks >= GUESSING_CHECKS_MAX || fetched.has_missed_enough() {
                    return Err(Error::unavailable("the request needs further records"));
                }
            }
            check_time()
        };
        let is_shared = group.is_shared();
        group.run(|request| {
            let outcome = match request.run(site, &mut proposal, &check_time) {
                Ok(Progress::Done) => Ok(()),
                Ok(Progress::Later) => Err(Error::unavailable(
                    "the request could not run across shards; nothing was done: try again",
                )),
                Err(error) => Err(error),
            };
            // A request that has failed has had no effect, so the others can go on.
            if outcome.as_ref().is_err_and(|error| !is_shared || error.kind == ErrorKind::Unavailable) {
                return outcome.map(|()| false);
            }
            request.set_outcome(outcome);
            Ok(local.now().since(began) < GROUP_TIME && proposal.sizes().0 < GROUP_BYTES)
        })?;
        if fetched.has_missed() || fetched.is_chasing() { Ok(Divided::default()) } else { proposal.divide() }
    }
}

/// The question for each record that a group needs.
fn question_for(attempt: &Attempt, group: &mut Group) -> fn(Bytes) -> Wanted {
    if attempt.may_spare { group.question() } else { Wanted::Record }
}

/// Locks and reads what the last run has missed. Returns the number of questions.
async fn fetch_missed(
    attempt: &mut Attempt,
    group: &mut Group,
    fetched: &mut Fetched,
) -> Result<usize, Failure> {
    group.set_between_runs(true);
    let question = question_for(attempt, group);
    let narrow = |wanted| if let Wanted::Record(name) = wanted { question(name) } else { wanted };
    let wanted: Vec<Wanted> = fetched.take_missing().into_iter().map(narrow).collect();
    let count = wanted.len();
    attempt.lock(wanted, &[], |shard, revision, found| fetched.add(shard, revision, found)).await?;
    Ok(count)
}
