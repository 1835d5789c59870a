//! Two-phase commit over Raft groups, with each entry as one atomic step. `raft-host/src/transactions.rs` has the protocol.
//!
//! - Only a leader that still has a transaction's locks can vote for it or decide it. So a question about an undecided transaction
//!   takes its locks away, and an abort needs no entry.
//! - A shard that was only read releases its locks with its vote. A prepared one keeps only those of its writes.
//! - A backup cuts all logs at one time, and its restore completes the transactions that were decided by then.
//!
//! A split, which no node makes yet, waits until its shard has nothing prepared. It ends all other locks, and leaves the decisions in the
//! first half.
//!
//! It leaves out waiting: anyone may take away a lock that is only in memory, and ask about a prepared transaction. That covers each
//! rule for conflicts and the death of a coordinator, and shows no liveness. It assumes that a leader confirms its term before it votes.
//!
//! Source: Corbett et al., "Spanner" (2012), 4.2.1, with presumed abort and read-only votes (Mohan, Lindsay and Obermarck, 1986).

/// A set of keys, with one bit for each.
pub(crate) type Keys = u8;
/// A value of a hybrid clock.
pub(crate) type Time = u8;

pub(crate) const KEY_COUNT: usize = 3;
const ALL_KEYS: Keys = (1 << KEY_COUNT) - 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A shard that was only read does not notice that an election has dropped its locks.
    LoseReadLockInElection,
    /// A prepare does not notice that its locks are gone.
    IgnoreLostLock,
    ElectionUnlocksPrepared,
    CommitWithoutPrepare,
    /// The anchor denies a decision, and can still make it.
    DenialKeepsLocks,
    /// The first half of a split keeps the locks of keys that it has lost.
    WriteToParent,
    /// A restore ignores prepared transactions.
    BackupBetweenParticipants,
    /// A participant keeps its clock when it stores writes with a later commit time.
    KeepClock,
    /// The anchor removes a decision at an earlier time than a participant has stored its writes.
    ForgetEarly,
}

/// What a transaction does. It also reads each key that it writes. The shard of `anchor`, one of those, decides it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Program {
    pub(crate) anchor: Keys,
    pub(crate) reads: Keys,
    pub(crate) writes: Keys,
}

/// The bounds of one search.
#[derive(Clone, Debug)]
pub(crate) struct Scene {
    pub(crate) shards: &'static [Keys],
    /// The keys that may leave their shard for a new one.
    pub(crate) split: Option<Keys>,
    pub(crate) programs: Vec<Program>,
    pub(crate) backup_time: Option<Time>,
    pub(crate) bug: Option<Bug>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Shard {
    keys: Keys,
    clock: Time,
    /// Its part in each transaction.
    parts: Vec<Part>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Part {
    /// The locks that only the leader knows.
    held: Keys,
    prepared: Keys,
    /// The keys that the coordinator has locked here, until the vote.
    unconfirmed: Keys,
    is_unlocked: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    #[default]
    Unborn,
    Running,
    Committed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Transaction {
    pub(crate) phase: Phase,
    /// For each key that it has read, the number of writes that it has seen.
    pub(crate) seen: [Option<usize>; KEY_COUNT],
    /// The transactions whose clients had a reply before this one began.
    pub(crate) follows: Vec<usize>,
    anchor: Option<usize>,
    /// The latest time that the coordinator has heard, and then that of the commit.
    time: Time,
    /// The times of the entries that have prepared its keys.
    prepared_at: [Option<Time>; KEY_COUNT],
    /// The time of the entry that has removed its decision.
    forgotten_at: Option<Time>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) shards: Vec<Shard>,
    pub(crate) transactions: Vec<Transaction>,
    /// The writers of each key in their order, with the times of their entries.
    pub(crate) writes: [Vec<(usize, Time)>; KEY_COUNT],
    /// The keys whose logs have passed the time of the backup.
    passed: Keys,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// The coordinator begins, locks its next key, or commits.
    Advance(usize),
    /// A shard prepares its writes, or confirms its locks.
    Vote {
        transaction: usize,
        shard: usize,
    },
    /// A prepared shard learns the outcome.
    End {
        transaction: usize,
        shard: usize,
    },
    Forget(usize),
    Elect(usize),
    Save(usize),
    Split,
}

pub(crate) fn each(keys: Keys) -> impl Iterator<Item = usize> {
    (0..KEY_COUNT).filter(move |key| keys >> key & 1 == 1)
}

impl State {
    fn owner(&self, key: Keys) -> usize {
        self.shards.iter().position(|shard| shard.keys & key != 0).expect("each key has a shard")
    }

    /// The keys that are prepared for a transaction, in any shard.
    pub(crate) fn prepared(&self, transaction: usize) -> Keys {
        self.shards.iter().map(|shard| shard.parts[transaction].prepared).sum()
    }

    fn write(&mut self, transaction: usize, keys: Keys, time: Time) {
        for key in each(keys) {
            self.writes[key].push((transaction, time));
        }
    }
}

impl Scene {
    pub(crate) fn start(&self) -> State {
        let count = self.programs.len();
        let shard = |keys: &Keys| Shard { keys: *keys, clock: 0, parts: vec![Part::default(); count] };
        State {
            shards: self.shards.iter().map(shard).collect(),
            transactions: vec![Transaction::default(); count],
            writes: Default::default(),
            passed: 0,
        }
    }

    /// Returns `None` if the step is not possible now.
    pub(crate) fn step(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Advance(transaction) => match state.transactions[transaction].phase {
                Phase::Unborn => begin(state, transaction),
                Phase::Running => match self.unread(state, transaction) {
                    Some(key) => self.lock(state, transaction, key)?,
                    None => self.commit(state, transaction)?,
                },
                Phase::Committed => return None,
            },
            Action::Vote { transaction, shard } => self.vote(state, transaction, shard)?,
            Action::End { transaction, shard } => self.end(state, transaction, shard)?,
            Action::Forget(transaction) => self.forget(state, transaction)?,
            Action::Elect(shard) => self.elect(state, shard),
            Action::Save(shard) => {
                let shard = &mut state.shards[shard];
                shard.clock = self.backup_time?.max(shard.clock);
                state.passed |= shard.keys;
            }
            Action::Split => self.split(state)?,
        }
        Some(())
    }

    /// The writers of each key in a restore. `None` before the backup has ended.
    pub(crate) fn restored(&self, state: &State) -> Option<[Vec<usize>; KEY_COUNT]> {
        let until = self.backup_time.filter(|_| state.passed == ALL_KEYS)?;
        let is_saved = |time: Option<Time>| time.is_some_and(|time| time <= until);
        Some(std::array::from_fn(|key| {
            let stored = state.writes[key].iter().take_while(|(_, time)| *time <= until);
            let mut writers: Vec<usize> = stored.map(|(writer, _)| *writer).collect();
            for (number, transaction) in state.transactions.iter().enumerate() {
                let has_decision = transaction.phase == Phase::Committed
                    && transaction.time <= until
                    && !is_saved(transaction.forgotten_at);
                let is_prepared = is_saved(transaction.prepared_at[key]) && !writers.contains(&number);
                if has_decision && is_prepared && !self.has(Bug::BackupBetweenParticipants) {
                    writers.push(number);
                }
            }
            writers
        }))
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn unread(&self, state: &State, transaction: usize) -> Option<usize> {
        let Program { reads, writes, .. } = self.programs[transaction];
        each(reads | writes).find(|key| state.transactions[transaction].seen[*key].is_none())
    }

    /// The time of a new entry. Only a backup depends on it, so other searches are spared its states.
    fn append(&self, shard: &mut Shard, least: Time) -> Time {
        if self.backup_time.is_some() {
            shard.clock = least.max(shard.clock + 1);
        }
        shard.clock
    }

    fn lock(&self, state: &mut State, transaction: usize, key: usize) -> Option<()> {
        let owner = state.owner(1 << key);
        let shard = &mut state.shards[owner];
        let own = shard.parts[transaction];
        (own.unconfirmed == 0 || own.held != 0).then_some(())?;
        shard.parts.iter().all(|part| part.is_unlocked || part.prepared >> key & 1 == 0).then_some(())?;
        let program = self.programs[transaction];
        for (part, other) in shard.parts.iter_mut().zip(&self.programs) {
            if part.held >> key & 1 == 1 && program.writes | other.writes != 0 {
                part.held = 0;
            }
        }
        shard.parts[transaction] =
            Part { held: own.held | 1 << key, unconfirmed: own.unconfirmed | 1 << key, ..own };
        let running = &mut state.transactions[transaction];
        running.seen[key] = Some(state.writes[key].len());
        running.time = running.time.max(shard.clock);
        running.anchor = running.anchor.or((program.anchor == 1 << key).then_some(owner));
        Some(())
    }

    fn vote(&self, state: &mut State, transaction: usize, number: usize) -> Option<()> {
        self.unread(state, transaction).is_none().then_some(())?;
        let (shard, running) = (&mut state.shards[number], &mut state.transactions[transaction]);
        let part = shard.parts[transaction];
        (part.unconfirmed != 0 && running.anchor != Some(number)).then_some(())?;
        let prepared = part.unconfirmed & self.programs[transaction].writes;
        (part.held != 0 || prepared != 0 && self.has(Bug::IgnoreLostLock)).then_some(())?;
        shard.parts[transaction] = Part { prepared, ..Part::default() };
        if prepared != 0 {
            let time = self.append(shard, running.time);
            each(prepared).for_each(|key| running.prepared_at[key] = Some(time));
            running.time = time;
        }
        Some(())
    }

    fn commit(&self, state: &mut State, transaction: usize) -> Option<()> {
        let Transaction { anchor, time, .. } = state.transactions[transaction];
        let has_voted = |(number, shard): (usize, &Shard)| {
            anchor == Some(number) || shard.parts[transaction].unconfirmed == 0
        };
        (state.shards.iter().enumerate().all(has_voted) || self.has(Bug::CommitWithoutPrepare))
            .then_some(())?;
        if let Some(anchor) = anchor {
            let shard = &mut state.shards[anchor];
            let part = std::mem::take(&mut shard.parts[transaction]);
            (part.held != 0).then_some(())?;
            let time = self.append(shard, time);
            state.write(transaction, part.unconfirmed & self.programs[transaction].writes, time);
            state.transactions[transaction].time = time;
        }
        state.transactions[transaction].phase = Phase::Committed;
        Some(())
    }

    fn end(&self, state: &mut State, transaction: usize, shard: usize) -> Option<()> {
        let prepared = std::mem::take(&mut state.shards[shard].parts[transaction]).prepared;
        let Transaction { phase, anchor, time, forgotten_at, .. } = state.transactions[transaction];
        let anchor = anchor.filter(|_| prepared != 0)?;
        if phase == Phase::Committed && forgotten_at.is_none() {
            let time = self.append(&mut state.shards[shard], if self.has(Bug::KeepClock) { 0 } else { time });
            state.write(transaction, prepared, time);
        } else if !self.has(Bug::DenialKeepsLocks) {
            state.shards[anchor].parts[transaction].held = 0;
        }
        Some(())
    }

    fn forget(&self, state: &mut State, transaction: usize) -> Option<()> {
        let Transaction { phase, anchor, forgotten_at, prepared_at, .. } = state.transactions[transaction];
        let is_decided =
            phase == Phase::Committed && forgotten_at.is_none() && prepared_at != [None; KEY_COUNT];
        (is_decided && state.prepared(transaction) == 0).then_some(())?;
        let own = state.writes.iter().flatten().filter(|(writer, _)| *writer == transaction);
        let stored_at = own.map(|(_, time)| *time).max().filter(|_| !self.has(Bug::ForgetEarly));
        let time = self.append(&mut state.shards[anchor?], stored_at.unwrap_or(0));
        state.transactions[transaction].forgotten_at = Some(time);
        Some(())
    }

    fn elect(&self, state: &mut State, shard: usize) {
        for (part, program) in state.shards[shard].parts.iter_mut().zip(&self.programs) {
            if self.has(Bug::LoseReadLockInElection) && part.held != 0 && part.held & program.writes == 0 {
                // No key is locked any more, but the vote will pass.
                part.held = !ALL_KEYS;
            } else {
                part.held = 0;
            }
            part.is_unlocked = part.prepared != 0 && self.has(Bug::ElectionUnlocksPrepared);
        }
    }

    fn split(&self, state: &mut State) -> Option<()> {
        let leaving = self.split.filter(|_| state.shards.len() == self.shards.len())?;
        let at = state.owner(leaving);
        let parent = &mut state.shards[at];
        parent.parts.iter().all(|part| part.prepared == 0).then_some(())?;
        if !self.has(Bug::WriteToParent) {
            parent.parts.iter_mut().for_each(|part| part.held = 0);
        }
        parent.keys &= !leaving;
        let child =
            Shard { keys: leaving, clock: parent.clock, parts: vec![Part::default(); self.programs.len()] };
        state.shards.push(child);
        Some(())
    }
}

fn begin(state: &mut State, transaction: usize) {
    let is_committed = |other: &usize| state.transactions[*other].phase == Phase::Committed;
    let follows = (0..state.transactions.len()).filter(is_committed).collect();
    state.transactions[transaction] =
        Transaction { phase: Phase::Running, follows, ..Transaction::default() };
}
