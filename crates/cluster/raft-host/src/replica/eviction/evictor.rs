//! Chooses the keys that a shard evicts, and removes them through a proposal.
//!
//! A hand goes round the shard. Positions are hashes, so the keys that it passes are a random sample. The best candidates wait in a
//! pool, and about one of ten sampled keys is evicted.
//!
//! Invariant: pages that wait for a sweep count as freed, so no key is evicted in their place.
//! Source: the approximated LRU of Redis, with its pool of candidates.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::bucket::Eviction;
use slipring_model::{Error, Position};
use slipring_replica::locks::Target;
use slipring_replica::{Allowance, EvictableKey, Proposal, Proposed, changes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::upkeep::Upkeep;
use super::uses::{Use, Uses};
use crate::sizes::Share;

/// The most candidates in the pool, and the most names of new keys.
const POOL_KEYS_MAX: usize = 1024;
/// Sampling earns credit, and each eviction spends this much.
const CREDIT_PER_EVICTION: usize = 10 * CREDIT_PER_CANDIDATE;
/// Any other record earns 1, which bounds the search where candidates are rare.
const CREDIT_PER_CANDIDATE: usize = 64;
/// So many bytes earn 1 too, which bounds the search among large values.
const BYTES_PER_CREDIT: usize = 8 * 1024;
/// The work of one proposal, in records and KiB that it samples. Only a debt makes it exceed the first number.
const USUAL_WORK: usize = 4 * 1024;
const WORK_MAX: usize = 32 * 1024;
/// The hand has seen every key once it has reached the end of the shard so often.
const ENDS_OF_WHOLE_LAP: u8 = 2;
/// Each byte that a write adds must be repaid by evicting so many, so a shard above its limit shrinks under any load.
const DEBT_PER_BYTE: u64 = 2;

/// The size of a shard before a proposal, and its limit.
#[derive(Clone, Copy)]
pub(super) struct Fill {
    pub(super) bytes: u64,
    /// The revision of the stored records.
    pub(super) applied_revision: u64,
    pub(super) max_bytes: u64,
    pub(super) share: Share,
}

pub(super) struct Evictor {
    policy: Eviction,
    shard: RangeInclusive<Position>,
    hand: Position,
    pool: BTreeSet<(Rank, Bytes)>,
    credit: usize,
    /// The number of samples, as the seed of random ranks.
    samples: u64,
    /// How often the hand has reached the end of the shard since it last had a key to offer.
    fruitless_ends: u8,
    /// The latest written keys that may be evictable. They spare a shard with few candidates a new lap.
    new_keys: VecDeque<Bytes>,
    pub(super) uses: Uses,
    unswept: VecDeque<Unswept>,
    /// The bytes to evict before more writes may run.
    debt: u64,
    /// The growth of the current proposal before its requests, if it takes changes.
    own_growth: Option<i64>,
}

/// The key with the lowest rank is evicted first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    frequency: u16,
    order: u64,
}

/// The pages of the keys that one proposal has deleted.
struct Unswept {
    revision: u64,
    /// `u64::MAX` if they were too many to measure.
    bytes: u64,
}

/// Why a proposal evicts no more.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// A transaction has locked all keys, which also keeps other writes away.
    Locked,
    Fits,
    AwaitsSweep,
    /// It has done its share of the work.
    Paused,
    /// It has found no candidate, but has not seen all keys yet.
    Searching,
    Stuck,
}

impl Evictor {
    pub(super) fn new(policy: Eviction, shard: RangeInclusive<Position>, shards: u8) -> Self {
        Self {
            policy,
            hand: *shard.start(),
            shard,
            pool: BTreeSet::new(),
            credit: 0,
            samples: 0,
            fruitless_ends: 0,
            new_keys: VecDeque::new(),
            uses: Uses::new(shards),
            unswept: VecDeque::new(),
            debt: 0,
            own_growth: None,
        }
    }

    pub(super) fn policy(&self) -> Eviction {
        self.policy
    }

    /// Whether reads matter to the policy.
    pub(super) fn needs_uses(&self) -> bool {
        use Eviction::{AllkeysLfu, AllkeysLru, VolatileLfu, VolatileLru};
        matches!(self.policy, AllkeysLru | AllkeysLfu | VolatileLru | VolatileLfu)
    }

    /// Whether the shard is known to have no key that the policy may evict.
    pub(super) fn is_stuck(&self) -> bool {
        self.policy == Eviction::Never || self.knows_all() && self.pool.is_empty() && self.new_keys.is_empty()
    }

    /// Whether each evictable key is in the pool or among the new keys.
    fn knows_all(&self) -> bool {
        self.fruitless_ends >= ENDS_OF_WHOLE_LAP
    }

    /// Evicts keys if the shard exceeds its part, and limits the requests that follow in the proposal.
    ///
    /// # Errors
    /// A record is damaged, or the disk is full. The proposal has the evictions that were possible.
    pub(super) fn run(
        &mut self,
        proposal: &mut Proposal<'_>,
        upkeep: &mut Upkeep,
        fill: Fill,
    ) -> Result<(), Error> {
        let evicted = self.evict(proposal, upkeep, fill);
        // Only the hand can find such a key again.
        if proposal.take_spared_locked_key() {
            self.fruitless_ends = 0;
            upkeep.tick();
        }
        let stop = evicted.as_ref().map_or(Stop::Stuck, |stop| *stop);
        if matches!(stop, Stop::AwaitsSweep | Stop::Paused | Stop::Searching | Stop::Locked) {
            upkeep.tick();
        }
        let is_bound =
            self.is_stuck() || matches!(stop, Stop::Searching | Stop::Stuck) || fill.share.ceiling < 0;
        let room = fill.share.ceiling.saturating_sub_unsigned(fill.bytes);
        // Garbage must get no write rejected, so the writes wait until its removal has made room. That wait ends, because each proposal
        // removes some and no request adds any. The limit holds too: only one proposal can cross it before the next wait.
        let is_making_room = upkeep.is_behind() && fill.share.ceiling > 0;
        let awaits_room = is_bound && is_making_room && proposal.growth() > room;
        upkeep.hold_for_eviction(awaits_room || stop == Stop::Paused && self.debt > 0);
        let growth_max = if is_bound && !is_making_room { room } else { i64::MAX };
        proposal.allow(Allowance { growth_max, request_bytes_max: fill.max_bytes });
        self.own_growth = Some(proposal.growth());
        evicted.map(drop)
    }

    /// Notes the uses and the changes of a finished proposal.
    pub(super) fn note(&mut self, proposed: &Proposed, upkeep: &mut Upkeep, now_ms: u64) {
        self.note_uses(proposed.used.as_deref().unwrap_or_default(), now_ms);
        // Dead pages count against the limit, so they must go before the next decision.
        if !proposed.cleared.is_empty() {
            upkeep.tick();
        }
        let Some(own_growth) = self.own_growth.take().filter(|_| self.policy != Eviction::Never) else {
            return;
        };
        self.debt += DEBT_PER_BYTE * u64::try_from(proposed.growth - own_growth).unwrap_or(0);
        for change in changes::each(&proposed.changes) {
            if !change.changes_key() {
                continue;
            }
            if !change.has_value() {
                self.uses.forget(Position::of(change.name));
            } else if change.has_deadline() || !self.policy.is_volatile() {
                self.note_new_key(change.name);
            }
        }
    }

    pub(super) fn note_uses(&mut self, keys: &[Position], now_ms: u64) {
        for key in keys {
            self.uses.note(*key, now_ms);
        }
    }

    fn note_new_key(&mut self, name: &[u8]) {
        if self.new_keys.len() == POOL_KEYS_MAX {
            // Only the hand can find this key again.
            self.new_keys.pop_front();
            self.fruitless_ends = 0;
        }
        self.new_keys.push_back(Bytes::copy_from_slice(name));
    }

    fn evict(&mut self, proposal: &mut Proposal<'_>, upkeep: &mut Upkeep, fill: Fill) -> Result<Stop, Error> {
        let excess = |proposal: &Proposal<'_>| {
            fill.bytes.saturating_add_signed(proposal.growth()).saturating_sub(fill.share.part)
        };
        if !upkeep.is_behind() {
            self.unswept.retain(|pages| pages.revision > fill.applied_revision);
        }
        self.debt = self.debt.min(excess(proposal));
        if excess(proposal) == 0 {
            return Ok(Stop::Fits);
        } else if self.is_stuck() {
            return Ok(Stop::Stuck);
        } else if proposal.locks().is_some_and(|locks| locks.is_held(Target::Shard)) {
            return Ok(Stop::Locked);
        } else if upkeep.may_have_backlog() {
            return Ok(Stop::AwaitsSweep);
        }
        let mut dead_bytes = self.unswept.iter().fold(0, |sum: u64, pages| sum.saturating_add(pages.bytes));
        let mut left = excess(proposal);
        let mut counted = 0;
        let mut work = 0;
        let mut has_evicted = false;
        loop {
            let bytes = proposal.dead_bytes(&mut counted)?.unwrap_or(u64::MAX);
            if bytes > 0 {
                self.unswept.push_back(Unswept { revision: proposal.revision(), bytes });
                dead_bytes = dead_bytes.saturating_add(bytes);
            }
            let before = std::mem::replace(&mut left, excess(proposal).saturating_sub(dead_bytes));
            self.debt = self.debt.saturating_sub(before.saturating_sub(left));
            if left == 0 {
                return Ok(if dead_bytes == 0 { Stop::Fits } else { Stop::AwaitsSweep });
            } else if work >= WORK_MAX && !has_evicted && self.pool.is_empty() {
                return Ok(Stop::Searching);
            } else if work >= WORK_MAX || work >= USUAL_WORK && has_evicted && self.debt == 0 {
                return Ok(Stop::Paused);
            }
            work += 1;
            if self.is_stuck() {
                return Ok(Stop::Stuck);
            } else if self.knows_all()
                && let Some(name) = self.new_keys.pop_front()
            {
                if let Some(key) = proposal.evictable(&name)? {
                    self.offer(key, proposal.now_ms());
                }
            } else if !self.knows_all() && (self.credit < CREDIT_PER_EVICTION || self.pool.is_empty()) {
                work += self.sample(proposal, upkeep)?;
            } else if let Some(key) = self.take_best(proposal)? {
                proposal.evict(key)?;
                has_evicted = true;
            }
        }
    }

    /// Adds a key to the pool, if the policy may take it.
    fn offer(&mut self, key: EvictableKey, now_ms: u64) {
        if !self.may_take(&key) {
            return;
        }
        self.pool.insert((self.rank(&key, now_ms), key.name));
        if self.pool.len() > POOL_KEYS_MAX {
            self.pool.pop_last();
            self.fruitless_ends = 0;
        }
    }

    /// Adds the next keys to the pool. Returns the work.
    fn sample(&mut self, proposal: &mut Proposal<'_>, upkeep: &mut Upkeep) -> Result<usize, Error> {
        let sample = proposal.sample_keys(self.hand..=*self.shard.end())?;
        self.hand = sample.next.unwrap_or(*self.shard.start());
        self.samples += 1;
        // Credit that was earned without candidates must not pay for a run of poor choices.
        self.credit = self.credit.min(CREDIT_PER_EVICTION) + sample.records + sample.bytes / BYTES_PER_CREDIT;
        for key in sample.keys {
            self.credit += if self.may_take(&key) { CREDIT_PER_CANDIDATE } else { 0 };
            self.offer(key, proposal.now_ms());
        }
        if sample.next.is_none() {
            self.credit = self.credit.max(CREDIT_PER_EVICTION);
            self.fruitless_ends = self.fruitless_ends.saturating_add(1);
        }
        // An earlier leader may have left these pages.
        if let Some(position) = sample.garbage {
            upkeep.patrol_from(position);
        }
        Ok(sample.records + sample.bytes / 1024)
    }

    /// Takes the best candidate out of the pool. Returns `None` if it has been deleted or used since its sample.
    fn take_best(&mut self, proposal: &mut Proposal<'_>) -> Result<Option<EvictableKey>, Error> {
        let Some((sampled, name)) = self.pool.pop_first() else { return Ok(None) };
        let Some(key) = proposal.evictable(&name)?.filter(|key| self.may_take(key)) else { return Ok(None) };
        if !self.knows_all() {
            self.fruitless_ends = 0;
        }
        let is_random = matches!(self.policy, Eviction::AllkeysRandom | Eviction::VolatileRandom);
        if !is_random && self.rank(&key, proposal.now_ms()) > sampled {
            // Without further samples, the pool must keep the key.
            if self.knows_all() {
                self.offer(key, proposal.now_ms());
            }
            return Ok(None);
        }
        self.credit = self.credit.saturating_sub(CREDIT_PER_EVICTION);
        Ok(Some(key))
    }

    fn may_take(&self, key: &EvictableKey) -> bool {
        key.expires_at.is_some() || !self.policy.is_volatile()
    }

    fn rank(&self, key: &EvictableKey, now_ms: u64) -> Rank {
        let last_use = || self.uses.get(Position::of(&key.name)).unwrap_or(Use::once(key.written_ms));
        let by = |order| Rank { frequency: 0, order };
        match self.policy {
            Eviction::AllkeysLru | Eviction::VolatileLru => by(last_use().at_ms.max(key.written_ms)),
            Eviction::AllkeysLfu | Eviction::VolatileLfu => {
                let last = last_use();
                Rank { frequency: last.count_at(now_ms), order: last.at_ms }
            }
            Eviction::AllkeysLrm | Eviction::VolatileLrm => by(key.written_ms),
            Eviction::VolatileTtl => by(key.expires_at.unwrap_or(u64::MAX)),
            _ => by(xxh3_64_with_seed(&key.name, self.samples)),
        }
    }
}
