//! One attempt of a transaction: it locks and reads in rounds, and then commits or aborts.
//!
//! Invariant: an attempt sends a shard one step at a time, and releases no lock before it has acquired all its locks.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Moment, Position, planted};
use slipring_replica::Divided;
use slipring_replica::fetched::{Found, SPARING_LEVEL, Wanted};
use slipring_replica::locks::{Age, Mode};
use slipring_requests::{Held, LocalNode};
use slipring_service::ledger::{ShardWrites, TransactionId};
use slipring_tasks::join_all;

use super::settle::finish;
use crate::host::ShardHost;
use crate::shard::{BucketShards, Shard};
use crate::step::{Action, KeyWait, Reading, Step, StepAnswer};

/// A transaction runs at the time of its slowest shard. It sets no TTL in a shard whose clock is further ahead than this.
const CLOCK_SPREAD_MS_MAX: u64 = 250;

/// Without a wait for a lock, the answers of all shards arrive within this time.
const USUAL_ANSWER_SPREAD: Duration = Duration::from_millis(20);

/// The most bytes that one transaction fetches.
const FETCHED_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Without a grant from the memory budget, the answers of one round may total this many bytes, or take `SMALL_ANSWER_BYTES` each.
const SMALL_ROUND_BYTES: usize = 256 * 1024;
const SMALL_ANSWER_BYTES: usize = 16 * 1024;

/// Why an attempt has ended without a commit that its coordinator knows of.
pub(super) enum Failure {
    /// The attempt has lost a lock, and has had no effect. Another attempt may succeed.
    Aborted,
    Final(Error),
}

pub(super) struct Attempt {
    shards: BucketShards,
    id: TransactionId,
    age: Age,
    mode: Mode,
    epoch: u64,
    /// The epoch of this node's layout when the attempt began. `epoch` may be older.
    own_epoch: u64,
    pub(super) deadline: Moment,
    /// The latest time of any entry that it has seen or made.
    time_ms: u64,
    /// The shards in which the attempt may hold locks, each with the clock reading in its first answer and that answer's arrival time.
    joined: BTreeMap<u8, Option<(Reading, Moment)>>,
    /// Whether the anchor may have decided it, so that this node must not abort it.
    may_be_committed: bool,
    /// Whether all leaders understand the requests that save memory, such as for a header only.
    pub(super) may_spare: bool,
    /// The memory of the fetched records, and of the answers that it waits for.
    memory: Held,
    /// The part of `memory` that holds the records of earlier rounds.
    kept_bytes: usize,
}

/// Decides whether a transaction that makes progress gets a new request timeout.
#[derive(Clone, Copy)]
pub(super) struct Renewal {
    /// Whether its client has asked for a short timeout, which must not be extended.
    pub(super) is_hurried: bool,
    /// The node's stall count when the transaction began.
    pub(super) stalls: u64,
}

impl Renewal {
    pub(super) fn deadline(self, local: &LocalNode) -> Option<Moment> {
        let stalls = &local.peering.stalls;
        // During a stall, the client may have given up and written newer values.
        let may_renew = !self.is_hurried && !stalls.is_waking(local.now()) && stalls.count() == self.stalls;
        may_renew.then(|| local.now().after(local.timeouts.request))
    }
}

/// What one round asks of a shard.
#[derive(Default)]
struct Questions {
    wanted: Vec<Wanted>,
    watched: Vec<(Bytes, u64)>,
    bytes_max: usize,
}

/// A transaction that has committed. Its other shards still have to store their writes.
pub(super) struct Committed {
    attempt: Attempt,
    anchor: Position,
    participants: Vec<RangeInclusive<Position>>,
    deleted: u64,
}

impl From<Error> for Failure {
    /// Before the commit, a step with an unknown outcome has had no effect that counts.
    fn from(error: Error) -> Self {
        if error.kind == ErrorKind::OutcomeUnknown || error.is_shard_split() {
            Self::Aborted
        } else {
            Self::Final(error)
        }
    }
}

impl Attempt {
    /// Begins an attempt. A retry passes the `age` of the first attempt.
    pub(super) fn new(
        shards: &BucketShards,
        age: Option<Age>,
        mode: Mode,
        deadline: Moment,
        epoch: u64,
    ) -> Self {
        let host = host_of(shards);
        let origin =
            host.local.routing.load().layout.nodes().get(&host.local.me).map_or(0, |entry| entry.raft_id);
        let id = TransactionId { origin, number: host.next_job.fetch_add(1, Ordering::Relaxed) };
        // The archive of logs counts on the agreed time, even if the clock of a shard lags.
        let time_ms = host.local.peering.time.agreed_ms();
        Self {
            shards: Arc::clone(shards),
            id,
            age: age.unwrap_or(Age { since_ms: time_ms, first_attempt: id }),
            mode,
            epoch,
            own_epoch: host.local.routing.load().epoch(),
            deadline,
            time_ms,
            joined: BTreeMap::new(),
            may_be_committed: false,
            may_spare: host.local.routing.load().layout.has_used(SPARING_LEVEL),
            memory: host.requests().clients.budget.execution().held(),
            kept_bytes: 0,
        }
    }

    pub(super) fn local(&self) -> &LocalNode {
        &host_of(&self.shards).local
    }

    pub(super) fn age(&self) -> Age {
        self.age
    }

    /// The time at which the request runs, which all its shards have reached. Unless it has waited for a lock, no fetched value has
    /// expired by then.
    pub(super) fn now_ms(&self) -> u64 {
        let readings = self.joined.values().flatten();
        let last = readings.clone().map(|(_, at)| *at).max().unwrap_or_default();
        let advanced = |(clock, at): &(Reading, Moment)| {
            clock.now_ms + last.since(*at).saturating_sub(USUAL_ANSWER_SPREAD).as_millis() as u64
        };
        readings.map(advanced).min().unwrap_or(self.time_ms)
    }

    /// The times between the first and the last judgement of expiry, if its shards' clocks nearly agree.
    pub(super) fn judged_within(&self) -> Option<RangeInclusive<u64>> {
        let times = self.joined.values().flatten().map(|(clock, _)| clock.now_ms);
        let (first, last) = (times.clone().min()?, times.max()?);
        (first < last && last - first <= CLOCK_SPREAD_MS_MAX).then(|| first + 1..=last)
    }

    /// Counts `bytes` of fetched records in the memory budget, replacing the previous amount.
    pub(super) fn keep(&mut self, bytes: usize) -> Result<(), Failure> {
        self.kept_bytes = bytes;
        self.reserve(bytes)
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), Failure> {
        if bytes > FETCHED_BYTES_MAX {
            let message = "the request reads more than 256 MiB from several shards; nothing was done: split it, or give its keys \
                           the same hash tag";
            return Err(Failure::Final(Error::new(ErrorKind::Invalid, message)));
        }
        if self.memory.try_set(bytes) { Ok(()) } else { Err(Failure::Final(self.memory.refusal())) }
    }

    /// Locks and reads in all shards at once. `take` gets the number, the revision and the answers of each shard.
    ///
    /// A leader with a large answer first tells its size. The questions are repeated once the memory budget has granted it.
    pub(super) async fn lock(
        &mut self,
        wanted: Vec<Wanted>,
        watched: &[(Bytes, u64)],
        mut take: impl FnMut(u8, u64, Vec<Found>),
    ) -> Result<(), Failure> {
        let count = self.shards.len() as u8;
        let mut questions = BTreeMap::<u8, Questions>::new();
        for one in wanted {
            questions.entry(one.position().shard(count)).or_default().wanted.push(one);
        }
        for one in watched {
            questions.entry(Position::of(&one.0).shard(count)).or_default().watched.push(one.clone());
        }
        // The pieces of a copy are not kept, so each uses the memory of the one before.
        let spare_bytes = self.memory.bytes() - self.kept_bytes;
        let share = (SMALL_ROUND_BYTES + spare_bytes) / questions.len().max(1);
        for of_shard in questions.values_mut() {
            of_shard.bytes_max = share.max(SMALL_ANSWER_BYTES);
        }
        let mut taken_bytes = 0;
        loop {
            let mut too_large = BTreeMap::new();
            let sort = |number, revision, found: Vec<Found>| {
                if let [Found::TooLarge(bytes)] = found.as_slice() {
                    too_large.insert(number, *bytes);
                } else {
                    taken_bytes += found.iter().map(Found::bytes).sum::<usize>();
                    take(number, revision, found);
                }
            };
            self.ask(&mut questions, sort).await?;
            questions.retain(|number, _| too_large.contains_key(number));
            if questions.is_empty() {
                return Ok(());
            }
            let mut needed = self.kept_bytes + taken_bytes;
            for (of_shard, bytes) in questions.values_mut().zip(too_large.into_values()) {
                of_shard.bytes_max = bytes;
                needed = needed.saturating_add(bytes);
            }
            self.reserve(needed)?;
        }
    }

    /// Checks that the attempt has lost no lock. Its records are then one consistent state of the bucket, whatever happens later.
    pub(super) async fn confirm_locks(&mut self) -> Result<(), Failure> {
        let nothing = || Questions { bytes_max: SMALL_ANSWER_BYTES, ..Questions::default() };
        let mut questions = self.joined.keys().map(|number| (*number, nothing())).collect();
        self.ask(&mut questions, |_, _, _| {}).await
    }

    /// Sends one `Lock` to each shard in `questions`. Watched keys are sent only once, because they stay locked after the first check.
    async fn ask(
        &mut self,
        questions: &mut BTreeMap<u8, Questions>,
        mut take: impl FnMut(u8, u64, Vec<Found>),
    ) -> Result<(), Failure> {
        let shards = Arc::clone(&self.shards);
        let local = &host_of(&shards).local;
        let mut asked = Vec::with_capacity(questions.len());
        for (&number, of_shard) in questions {
            let limit = Wanted::Limit { shard: self.start_of(number), bytes: of_shard.bytes_max };
            let limit = self.may_spare.then_some(limit);
            let wanted = limit.into_iter().chain(of_shard.wanted.iter().cloned()).collect();
            let watched = std::mem::take(&mut of_shard.watched);
            let is_first = !self.joined.contains_key(&number);
            if is_first {
                self.joined.insert(number, None);
                self.shard(number).coordinated.lock().begin(self.id);
            }
            let answer = self.send(
                number,
                Action::Lock { age: self.age, mode: self.mode, is_first, wanted, watched },
                Vec::new(),
            );
            asked.push(async move { (number, answer.await, local.now()) });
        }
        // An `End` must not overtake a step that still waits for its locks, so even a failed round waits for all answers.
        let mut result = Ok(());
        for (number, answer, at) in join_all(asked).await {
            match answer {
                Ok(StepAnswer::Locked { found, revision, clock, time_ms }) => {
                    self.joined.entry(number).or_default().get_or_insert((clock, at));
                    self.time_ms = self.time_ms.max(time_ms);
                    take(number, revision, found);
                }
                Ok(StepAnswer::Changed(error)) => result = Err(Failure::Final(error)),
                Ok(StepAnswer::Aborted | StepAnswer::Done { .. }) => {
                    result = result.and(Err(Failure::Aborted))
                }
                Err(error) => result = result.and(Err(error.into())),
            }
        }
        result
    }

    /// Stores pages of a new object in the shard with a position.
    pub(super) async fn stage(&mut self, place: Position, writes: ShardWrites) -> Result<(), Failure> {
        match self.send(place.shard(self.shards.len() as u8), Action::Stage(writes), Vec::new()).await? {
            StepAnswer::Done { .. } => Ok(()),
            _ => Err(Failure::Aborted),
        }
    }

    /// Confirms all reads, and commits the writes. Returns `None` if there are none.
    pub(super) async fn commit(mut self, divided: Divided) -> Result<Option<Committed>, Failure> {
        self.check_clocks(&divided.with_deadlines).map_err(Failure::Final)?;
        let Divided { mut writes, waits, .. } = divided;
        assert!(
            writes.keys().all(|number| self.joined.contains_key(number)),
            "a request reads each key that it writes"
        );
        let mut waits = self.divide_waits(waits);
        let me = host_of(&self.shards).local.me;
        // The decision needs no message if this node leads the anchor.
        let is_remote = |number: &&u8| !self.shard(**number).queues.lock().is_led_by(me);
        let own =
            writes.keys().min_by_key(is_remote).copied().and_then(|number| writes.remove_entry(&number));
        let anchor = own.as_ref().map(|(number, _)| self.start_of(*number));

        let participants: Vec<_> = writes.keys().map(|number| self.shard(*number).id.range()).collect();
        let mut votes = Vec::with_capacity(self.joined.len());
        for number in self.joined.keys().copied().filter(|number| Some(self.start_of(*number)) != anchor) {
            let action = match anchor.zip(writes.remove(&number)) {
                Some((anchor, writes)) => Action::Prepare { anchor, writes },
                None => Action::Validate,
            };
            let is_over = matches!(action, Action::Validate);
            let vote = self.send(number, action, waits.remove(&number).unwrap_or_default());
            votes.push(async move { (number, is_over, vote.await) });
        }
        let mut result = Ok(());
        for (number, is_over, vote) in join_all(votes).await {
            match vote {
                Ok(StepAnswer::Done { time_ms, .. }) if !is_over => self.time_ms = self.time_ms.max(time_ms),
                Ok(StepAnswer::Done { .. }) => self.leave(number),
                // Planted bug: a transaction commits although one of its shards has not prepared it.
                _ if !is_over && planted("CommitWithoutPrepare") => {}
                Ok(_) => result = result.and(Err(Failure::Aborted)),
                Err(error) => result = result.and(Err(error.into())),
            }
        }
        result?;

        let Some(((number, writes), anchor)) = own.zip(anchor) else { return Ok(None) };
        let action = Action::Commit { writes, participants: participants.clone() };
        self.may_be_committed = true;
        match self.send(number, action, waits.remove(&number).unwrap_or_default()).await {
            Ok(StepAnswer::Done { time_ms, deleted }) => {
                self.time_ms = time_ms;
                self.memory.set(0);
                Ok(Some(Committed { attempt: self, anchor, participants, deleted }))
            }
            // The participants ask the anchor once this node stops sending notices for the transaction.
            Err(error) if error.kind == ErrorKind::OutcomeUnknown => Err(Failure::Final(error)),
            rejected => {
                self.may_be_committed = false;
                Err(rejected.err().map_or(Failure::Aborted, Failure::from))
            }
        }
    }

    fn check_clocks(&self, with_deadlines: &[u8]) -> Result<(), Error> {
        let lag_of = |number: &u8| Some(self.joined.get(number)?.as_ref()?.0.lag_ms);
        let slowest = self.joined.keys().filter_map(lag_of).max().unwrap_or(0);
        if with_deadlines.iter().filter_map(lag_of).all(|lag_ms| slowest - lag_ms <= CLOCK_SPREAD_MS_MAX) {
            return Ok(());
        }
        Err(Error::unavailable(
            "the request sets a TTL, and the clock of one of its shards is still catching up with the agreed time; nothing was done: \
             try again later, or give its keys the same hash tag",
        ))
    }

    fn divide_waits(&self, waits: Vec<slipring_service::keyspace::Wait>) -> BTreeMap<u8, Vec<KeyWait>> {
        let mut divided = BTreeMap::<u8, Vec<KeyWait>>::new();
        for wait in waits {
            let mut names = BTreeMap::<u8, Vec<Bytes>>::new();
            for name in wait.names {
                names.entry(Position::of(&name).shard(self.shards.len() as u8)).or_default().push(name);
            }
            if names.len() > 1 {
                host_of(&self.shards).wake_ups.spread(wait.waiter.number);
            }
            for (number, names) in names {
                divided.entry(number).or_default().push(KeyWait {
                    waiter: wait.waiter,
                    names,
                    is_exclusive: wait.is_exclusive,
                });
            }
        }
        divided
    }

    fn send(
        &self,
        number: u8,
        action: Action,
        waits: Vec<KeyWait>,
    ) -> impl Future<Output = Result<StepAnswer, Error>> + use<> {
        Step { waits, epoch: self.own_epoch, ..Step::new(self.id, self.time_ms, action) }.send(
            self.shard(number),
            self.deadline,
            self.epoch,
        )
    }

    fn leave(&mut self, number: u8) {
        self.joined.remove(&number);
        self.shard(number).coordinated.lock().end(self.id);
    }

    fn shard(&self, number: u8) -> &Shard {
        self.shards.get(usize::from(number)).expect("the number is that of a position")
    }

    fn start_of(&self, number: u8) -> Position {
        *self.shard(number).id.range().start()
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let local = &host_of(&self.shards).local;
        for number in self.joined.keys() {
            let shard = self.shard(*number);
            shard.coordinated.lock().end(self.id);
            if !self.may_be_committed {
                // If this step is lost, the leader frees the keys once it misses the notices of this node.
                let end = Step::new(self.id, self.time_ms, Action::End { commits: false });
                drop(end.send(shard, local.now().after(local.timeouts.request), self.epoch));
            }
        }
    }
}

impl Committed {
    /// Whether other shards than the anchor have writes.
    pub(super) fn has_participants(&self) -> bool {
        !self.participants.is_empty()
    }

    /// Lets the participants store their writes. Returns the number of flushed keys, as far as they have reported it.
    pub(super) async fn finish(self) -> u64 {
        let Attempt { shards, id, time_ms, .. } = &self.attempt;
        self.deleted + finish(shards, *id, self.anchor, &self.participants, *time_ms).await
    }
}

pub(super) fn host_of(shards: &[Arc<Shard>]) -> &ShardHost {
    &shards.first().expect("a bucket has a shard").host
}
