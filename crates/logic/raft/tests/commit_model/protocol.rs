//! Two-phase commit over Raft groups that split, with each entry as one atomic step.
//!
//! ```text
//! leader of the anchor's shard            leader of another shard
//!   read ───────────────────────────────►   locks the key, in memory
//!   prepare ────────────────────────────►   logs all its locks, its writes and a time
//!   logs its own writes and the decision
//!   ◄────────────────────────── resolve     logs the writes, or their end
//!   logs the end of the decision, once no key is prepared
//! ```
//!
//! - Only the leader that runs a transaction can commit it, and only while its shard has the anchor. So a transaction without a
//!   decision can be called aborted, and an abort needs no entry.
//! - A prepare is sent once. A copy that arrived after the first was applied would find the decision, and be applied again.
//! - Locks, prepared writes and decisions follow their keys in a split. So a decision waits for keys, and not for shards.
//!
//! It leaves out waiting: any writer may take away a lock that is only in memory, and anyone may abort an undecided transaction. That
//! covers each rule for conflicts, and shows no liveness. It assumes that a leader confirms its term before it denies a decision.
//!
//! Source: Corbett et al., "Spanner" (2012), 4.2.1, with presumed abort (Mohan, Lindsay and Obermarck, 1986).

/// A set of keys, with one bit for each.
pub(crate) type Keys = u8;
/// A value of a hybrid clock.
pub(crate) type Time = u8;

pub(crate) const KEY_COUNT: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A prepare does not notice that a lock of its reads is gone.
    IgnoreLostLock,
    /// An election drops the read locks of prepared transactions.
    LoseReadLockInElection,
    CommitWithoutPrepare,
    /// A shard prepares keys that a split has taken from it.
    WriteToParent,
    /// A shard decides although a split has taken the anchor from it.
    DecideInParent,
    /// A shard reports that all keys are applied which it had before its split.
    ConfirmForChild,
    /// A backup does not wait for prepared transactions.
    BackupBetweenParticipants,
    /// A participant keeps its clock when it applies a later commit time.
    KeepClock,
}

/// What a transaction does. Its decision lies with the key `anchor`.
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
    pub(crate) keys: Keys,
    clock: Time,
    /// Its part in each transaction.
    pub(crate) parts: Vec<Part>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Part {
    /// The read locks that only the leader knows.
    held: Keys,
    prepared_reads: Keys,
    pub(crate) prepared_writes: Keys,
    /// The transaction commits at this time or later.
    prepared_at: Time,
    decision: Option<Decision>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Decision {
    time: Time,
    /// The keys that may still be prepared.
    open: Keys,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    #[default]
    Unborn,
    Reading {
        shard: usize,
    },
    Preparing {
        shard: usize,
        /// The keys that the decision itself covers.
        own: Keys,
        prepared: Keys,
        time: Time,
    },
    Committed,
    Aborted,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Transaction {
    pub(crate) phase: Phase,
    /// For each key that it has read, the number of writes that it has seen.
    pub(crate) seen: [Option<usize>; KEY_COUNT],
    /// The transactions whose clients had a reply before this one began.
    pub(crate) follows: Vec<usize>,
    /// The prepares on their way: a shard, and the keys that it had when they were sent.
    sent: Vec<(usize, Keys)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) shards: Vec<Shard>,
    pub(crate) transactions: Vec<Transaction>,
    /// The writers of each key in their order, with their commit times.
    pub(crate) writes: [Vec<(usize, Time)>; KEY_COUNT],
    /// For each key that the backup has saved, the number of writes in it.
    pub(crate) saved: [Option<usize>; KEY_COUNT],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// The leader of a transaction takes its next step.
    Advance(usize),
    Prepare {
        transaction: usize,
        shard: usize,
    },
    Resolve {
        transaction: usize,
        shard: usize,
    },
    /// The anchor's shard learns that another one has nothing prepared.
    Confirm {
        transaction: usize,
        shard: usize,
    },
    Elect(usize),
    Save(usize),
    Split,
}

pub(crate) fn each(keys: Keys) -> impl Iterator<Item = usize> {
    (0..KEY_COUNT).filter(move |key| keys >> key & 1 == 1)
}

impl Program {
    fn keys(self) -> Keys {
        self.reads | self.writes
    }
}

impl Part {
    pub(crate) fn prepared(self) -> Keys {
        self.prepared_reads | self.prepared_writes
    }

    /// Its share after a split.
    fn within(self, keys: Keys, anchor: Keys) -> Self {
        let prepared = self.prepared() & keys;
        Self {
            held: self.held & keys,
            prepared_reads: self.prepared_reads & keys,
            prepared_writes: self.prepared_writes & keys,
            prepared_at: if prepared == 0 { 0 } else { self.prepared_at },
            decision: self.decision.filter(|_| anchor & keys != 0),
        }
    }
}

impl Shard {
    fn admits(&self, reads: Keys, writes: Keys) -> bool {
        self.parts.iter().all(|part| part.prepared_writes & reads == 0 && part.prepared() & writes == 0)
    }
}

impl Phase {
    fn runs_on(self, leader: usize) -> bool {
        matches!(self, Self::Reading { shard } | Self::Preparing { shard, .. } if shard == leader)
    }
}

impl State {
    pub(crate) fn owner(&self, key: Keys) -> usize {
        self.shards.iter().position(|shard| shard.keys & key != 0).expect("each key has a shard")
    }

    pub(crate) fn has_decisions(&self) -> bool {
        self.shards.iter().flat_map(|shard| &shard.parts).any(|part| part.decision.is_some())
    }

    fn write(&mut self, transaction: usize, keys: Keys, time: Time) {
        for key in each(keys) {
            self.writes[key].push((transaction, time));
        }
    }

    /// The leader forgets a transaction that it runs. Its prepares may still arrive.
    fn abort(&mut self, transaction: usize, leader: usize) {
        let aborted = &mut self.transactions[transaction];
        if aborted.phase.runs_on(leader) {
            aborted.phase = Phase::Aborted;
            aborted.seen = Default::default();
            aborted.follows.clear();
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
            saved: Default::default(),
        }
    }

    /// Returns `None` if the step is not possible now.
    pub(crate) fn step(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Advance(transaction) => match state.transactions[transaction].phase {
                Phase::Unborn => self.begin(state, transaction),
                Phase::Reading { shard } => return self.read(state, transaction, shard),
                Phase::Preparing { .. } => return self.decide(state, transaction),
                Phase::Committed | Phase::Aborted => return None,
            },
            Action::Prepare { transaction, shard } => return self.prepare(state, transaction, shard),
            Action::Resolve { transaction, shard } => return self.resolve(state, transaction, shard),
            Action::Confirm { transaction, shard } => return self.confirm(state, transaction, shard),
            Action::Elect(shard) => self.elect(state, shard),
            Action::Save(shard) => return self.save(state, shard),
            Action::Split => return self.split(state),
        }
        Some(())
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn begin(&self, state: &mut State, transaction: usize) {
        let is_committed = |other: &usize| state.transactions[*other].phase == Phase::Committed;
        state.transactions[transaction] = Transaction {
            phase: Phase::Reading { shard: state.owner(self.programs[transaction].anchor) },
            follows: (0..self.programs.len()).filter(is_committed).collect(),
            ..Transaction::default()
        };
    }

    /// Reads the next key, or sends the prepares after the last one.
    fn read(&self, state: &mut State, transaction: usize, leader: usize) -> Option<()> {
        let program = self.programs[transaction];
        let unread = each(program.reads).find(|key| state.transactions[transaction].seen[*key].is_none());
        let Some(key) = unread else {
            let shares = state.shards.iter().map(|shard| shard.keys & program.keys()).enumerate();
            let running = &mut state.transactions[transaction];
            running.sent = shares.filter(|(shard, keys)| *shard != leader && *keys != 0).collect();
            let own = state.shards[leader].keys & program.keys();
            running.phase = Phase::Preparing { shard: leader, own, prepared: 0, time: 0 };
            return Some(());
        };
        let owner = state.owner(1 << key);
        let shard = &mut state.shards[owner];
        shard.admits(1 << key, 0).then_some(())?;
        shard.parts[transaction].held |= 1 << key;
        state.transactions[transaction].seen[key] = Some(state.writes[key].len());
        Some(())
    }

    /// Checks the locks of some keys for an entry, and takes the written keys from their readers. Returns the time of the entry.
    fn admit(&self, shard: &mut Shard, transaction: usize, keys: Keys) -> Option<Time> {
        let Program { reads, writes, .. } = self.programs[transaction];
        let has_keys = keys & !shard.keys == 0 || self.has(Bug::WriteToParent);
        let has_locks = reads & keys & !shard.parts[transaction].held == 0 || self.has(Bug::IgnoreLostLock);
        (has_keys && has_locks && shard.admits(reads & keys, writes & keys)).then_some(())?;
        for part in &mut shard.parts {
            part.held &= !(writes & keys);
        }
        shard.parts[transaction].held &= !keys;
        shard.clock += 1;
        Some(shard.clock)
    }

    fn prepare(&self, state: &mut State, transaction: usize, shard: usize) -> Option<()> {
        let Transaction { sent, phase, .. } = &mut state.transactions[transaction];
        let (_, keys) = sent.remove(sent.iter().position(|(to, _)| *to == shard)?);
        let prepared_at = self.admit(&mut state.shards[shard], transaction, keys)?;
        let part = &mut state.shards[shard].parts[transaction];
        part.prepared_reads = self.programs[transaction].reads & keys;
        part.prepared_writes = self.programs[transaction].writes & keys;
        part.prepared_at = prepared_at;
        if let Phase::Preparing { prepared, time, .. } = phase {
            *prepared |= keys;
            *time = prepared_at.max(*time);
        }
        Some(())
    }

    fn decide(&self, state: &mut State, transaction: usize) -> Option<()> {
        let Phase::Preparing { shard, own, prepared, time } = state.transactions[transaction].phase else {
            return None;
        };
        let program = self.programs[transaction];
        (own | prepared == program.keys() || self.has(Bug::CommitWithoutPrepare)).then_some(())?;
        (state.owner(program.anchor) == shard || self.has(Bug::DecideInParent)).then_some(())?;
        let leader = &mut state.shards[shard];
        let time = self.admit(leader, transaction, own)?.max(time);
        leader.clock = time;
        leader.parts[transaction].decision = (prepared != 0).then_some(Decision { time, open: prepared });
        state.write(transaction, program.writes & own, time);
        state.transactions[transaction].phase = Phase::Committed;
        Some(())
    }

    fn resolve(&self, state: &mut State, transaction: usize, shard: usize) -> Option<()> {
        let part = state.shards[shard].parts[transaction];
        (part.prepared() != 0).then_some(())?;
        let judge = state.owner(self.programs[transaction].anchor);
        match state.shards[judge].parts[transaction].decision {
            Some(Decision { time, .. }) => {
                state.write(transaction, part.prepared_writes, time);
                if !self.has(Bug::KeepClock) {
                    state.shards[shard].clock = time.max(state.shards[shard].clock);
                }
            }
            None => state.abort(transaction, judge),
        }
        state.shards[shard].parts[transaction] = Part { decision: part.decision, ..Part::default() };
        Some(())
    }

    fn confirm(&self, state: &mut State, transaction: usize, shard: usize) -> Option<()> {
        (state.shards[shard].parts[transaction].prepared() == 0).then_some(())?;
        let former = self.shards.get(shard).filter(|_| self.has(Bug::ConfirmForChild));
        let keys = former.copied().unwrap_or(state.shards[shard].keys);
        let judge = state.owner(self.programs[transaction].anchor);
        let decision = &mut state.shards[judge].parts[transaction].decision;
        decision.as_mut()?.open &= !keys;
        decision.take_if(|decision| decision.open == 0);
        Some(())
    }

    fn elect(&self, state: &mut State, shard: usize) {
        for transaction in 0..self.programs.len() {
            state.abort(transaction, shard);
            let part = &mut state.shards[shard].parts[transaction];
            part.held = 0;
            if self.has(Bug::LoseReadLockInElection) {
                part.prepared_reads = 0;
            }
        }
    }

    /// A backup fixes the writes of a shard up to its time.
    fn save(&self, state: &mut State, shard: usize) -> Option<()> {
        let until = self.backup_time?;
        let shard = &mut state.shards[shard];
        let is_settled = shard.parts.iter().all(|part| part.prepared() == 0 || part.prepared_at > until);
        (is_settled || self.has(Bug::BackupBetweenParticipants)).then_some(())?;
        shard.clock = until.max(shard.clock);
        for key in each(shard.keys) {
            let writes = state.writes[key].iter().take_while(|(_, time)| *time <= until);
            state.saved[key].get_or_insert(writes.count());
        }
        Some(())
    }

    fn split(&self, state: &mut State) -> Option<()> {
        let leaving = self.split.filter(|_| state.shards.len() == self.shards.len())?;
        let at = state.owner(leaving);
        let parent = &state.shards[at];
        let half = |keys| {
            let parts = parent.parts.iter().zip(&self.programs);
            let parts = parts.map(|(part, program)| part.within(keys, program.anchor)).collect();
            Shard { keys, clock: parent.clock, parts }
        };
        let child = half(leaving);
        state.shards[at] = half(parent.keys & !leaving);
        state.shards.push(child);
        Some(())
    }
}
