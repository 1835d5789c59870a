//! Chooses the keys that a shard evicts, and removes them through a proposal.
//!
//! The keys with the lowest ranks in the [pool](super::pool) leave first. Unless the pool has the whole shard, about ten further keys are
//! sampled for each eviction. Near the limit, a *survey* in each tick ranks the pool again, and sums it up in bands for the other shards.
//!
//! Invariant: pages that wait for a sweep count as freed, so no key is evicted in their place.
//! Source: the approximated LRU of Redis, with its pool of candidates.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::bucket::Eviction;
use slipring_model::{Error, Position};
use slipring_replica::locks::Target;
use slipring_replica::{Allowance, EvictableKey, KeyUses, Proposal, Proposed, ShardState, changes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::upkeep::Upkeep;
use super::pool::{Candidate, Pool, UNJUDGED};
use crate::message::{Band, ShardId, ShardSize};
use crate::sizes::{SharedLimit, SizeReport};

/// The pools of a bucket hold this many keys together, and each holds between `POOL_KEYS_MIN` and `POOL_KEYS_MAX`.
const BUCKET_POOL_KEYS: usize = 4096;
const POOL_KEYS_MIN: usize = 256;
const POOL_KEYS_MAX: usize = 1024;
/// A survey samples until the pool has this many keys.
const SURVEY_KEYS: usize = 128;
/// No key leaves before this many samples, because a sample of large values has only one key.
const FIRST_SAMPLES: u64 = 16;
/// No band has more keys than the pool size divided by this. The first bands have a single key.
const BAND_DIVISOR: usize = 8;
/// Under `volatile-ttl`, the most recently written keys are evicted last. Their number is the pool size divided by this.
///
/// Redis finds a new key only with its samples, five for each eviction. In an exact order, a key with a short TTL would leave before
/// its first read.
const YOUNG_DIVISOR: usize = 5;
const YOUNG_RANK: u64 = 1 << 63;
/// Ranks are not renewed while the recent loss of a shard and the excess of all shards both exceed its size divided by this.
const CALM_DIVISOR: u64 = 16;
/// Each survey that keeps the ranks reduces the recent loss by that loss divided by this.
const FORGETTING_DIVISOR: u64 = 8;
/// Sampling earns credit, and each eviction spends this much.
const CREDIT_PER_EVICTION: usize = 10 * CREDIT_PER_CANDIDATE;
/// The credit for a sampled candidate. Any other record earns 1, which bounds the search where candidates are rare.
const CREDIT_PER_CANDIDATE: usize = 64;
/// Sampling this many bytes earns 1 credit, which bounds the search among large values.
const BYTES_PER_CREDIT: usize = 8 * 1024;
/// The usual work of one proposal, in sampled records plus KiB. Only a debt makes it exceed this, up to `WORK_MAX`.
const USUAL_WORK: usize = 4 * 1024;
const WORK_MAX: usize = 32 * 1024;
/// Each byte that a write adds must be repaid by evicting this many bytes, so a shard above its limit shrinks under any load.
const DEBT_PER_BYTE: u64 = 2;

/// The size of a shard before a proposal, and its limit.
#[derive(Clone, Copy)]
pub(super) struct Fill<'f> {
    pub(super) bytes: u64,
    /// The revision of the stored records.
    pub(super) applied_revision: u64,
    pub(super) limit: &'f SharedLimit,
}

pub(super) struct Evictor {
    ranking: Ranking,
    pool: Pool,
    /// The keys taken out of the pool because they are locked. The next proposal puts them back.
    locked: Vec<Bytes>,
    credit: usize,
    samples: u64,
    survey: Survey,
    unswept: VecDeque<Unswept>,
    /// The bytes to evict before more writes may run.
    debt: u64,
    /// The growth of the current proposal before its requests, if it takes changes.
    own_growth: Option<i64>,
}

/// Gives each key its rank. The ranks of different shards and moments are comparable.
struct Ranking {
    policy: Eviction,
    uses: Arc<KeyUses>,
    /// Each survey draws new random ranks. Otherwise a lucky key would stay for ever.
    seed: u64,
    /// Random ranks grow with the size of the bucket, so that all databases lose keys at the same rate, as in Redis.
    bucket_kib: u64,
    /// A key that was written after this Unix millisecond is young.
    old_until_ms: u64,
    /// The live bytes of the shard before its recent loss.
    recent_bytes: u64,
}

#[derive(Default)]
struct Survey {
    /// The bands of the last survey, less the bytes evicted since. `None` far from the limit.
    bands: Option<Vec<Band>>,
    /// Keys up to this rank may leave even if another shard seems to have a colder one. A sample cannot tell them apart.
    tolerated_rank: u64,
    is_due: bool,
    /// The live bytes of the shard at the last survey, less the bytes evicted since.
    bytes: u64,
    /// The approximate rank of a key that was written just after the last survey.
    new_rank: u64,
    /// The number of changes since the last survey.
    changes: usize,
}

/// The pages of the keys that one proposal has deleted.
struct Unswept {
    revision: u64,
    /// `u64::MAX` if they were too many to measure.
    bytes: u64,
}

/// What one proposal has done so far.
#[derive(Default)]
struct Effort {
    work: usize,
    /// The keys whose changes a sample cannot see, once a sample has needed them.
    unstored: Option<Vec<(Position, Bytes)>>,
}

/// Why a proposal evicts no more.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// Transactions have locked all keys that the proposal could evict.
    Locked,
    /// The shard has met its quota, or its remaining keys are hotter than those of another shard.
    Done,
    AwaitsSweep,
    /// The proposal has used up its work budget.
    Paused,
    /// The proposal has found no candidate, but has not seen all keys yet.
    Searching,
    Stuck,
}

impl Ranking {
    fn of(&self, position: Position, key: &EvictableKey) -> u64 {
        let last_use = || self.uses.last_use(position, key.written_ms);
        let rank = match self.policy {
            Eviction::AllkeysLru | Eviction::VolatileLru => last_use().recency(),
            Eviction::AllkeysLfu | Eviction::VolatileLfu => last_use().frequency(),
            Eviction::AllkeysLrm | Eviction::VolatileLrm => key.written_ms,
            Eviction::VolatileTtl => {
                let youth = if key.written_ms > self.old_until_ms { YOUNG_RANK } else { 0 };
                key.expires_at.unwrap_or(u64::MAX) | youth
            }
            _ => (xxh3_64_with_seed(&position.0.to_le_bytes(), self.seed) >> 36)
                .saturating_mul(self.bucket_kib),
        };
        rank.max(UNJUDGED + 1)
    }

    fn of_new_key(&self, now_ms: u64) -> u64 {
        let key = EvictableKey {
            name: Bytes::new(),
            written_ms: now_ms,
            expires_at: Some(now_ms),
            known_bytes: 0,
            has_pages: false,
        };
        self.of(Position(0), &key)
    }

    /// Begins a survey of a pool.
    ///
    /// Renewal lowers the ranks of the keys that have survived. After a deep cut, they would all seem colder than the keys that other
    /// shards have yet to report as evicted, and would leave in their place. So the ranks then stay until those reports have come.
    fn renew(&mut self, pool: &Pool, limit: &SharedLimit, live_bytes: u64, now_ms: u64) {
        let loss = self.recent_bytes.saturating_sub(live_bytes);
        if loss.min(limit.excess(live_bytes)) > live_bytes / CALM_DIVISOR {
            self.recent_bytes -= loss.div_ceil(FORGETTING_DIVISOR);
            return;
        }
        self.recent_bytes = live_bytes;
        self.seed = xxh3_64_with_seed(&now_ms.to_le_bytes(), self.seed);
        self.bucket_kib = 1 + limit.bucket_bytes(live_bytes) / 1024;
        if self.policy == Eviction::VolatileTtl {
            let mut times: Vec<_> = pool.known().map(|(_, key)| key.written_ms).collect();
            times.sort_unstable();
            self.old_until_ms =
                times.iter().nth_back(times.len() / YOUNG_DIVISOR).copied().unwrap_or(u64::MAX);
        }
    }

    fn may_take(&self, key: &EvictableKey) -> bool {
        key.expires_at.is_some() || !self.policy.is_volatile()
    }
}

impl Evictor {
    pub(super) fn new(policy: Eviction, bucket: &ShardState, shard: ShardId) -> Self {
        let keys_max = (BUCKET_POOL_KEYS / usize::from(shard.of)).clamp(POOL_KEYS_MIN, POOL_KEYS_MAX);
        Self {
            ranking: Ranking {
                policy,
                uses: Arc::clone(&bucket.uses),
                seed: shard.bucket.0.into(),
                bucket_kib: 1,
                old_until_ms: u64::MAX,
                recent_bytes: 0,
            },
            pool: Pool::new(&shard.range(), keys_max),
            locked: Vec::new(),
            credit: 0,
            samples: 0,
            survey: Survey::default(),
            unswept: VecDeque::new(),
            debt: 0,
            own_growth: None,
        }
    }

    pub(super) fn policy(&self) -> Eviction {
        self.ranking.policy
    }

    /// Whether the shard is known to have no key that the policy may evict.
    pub(super) fn is_stuck(&self) -> bool {
        self.policy() == Eviction::Never
            || self.pool.is_whole() && self.pool.len() == 0 && self.locked.is_empty()
    }

    pub(super) fn bands(&self) -> Option<&[Band]> {
        self.survey.bands.as_deref()
    }

    /// Allows the next survey.
    pub(super) fn tick(&mut self) {
        self.survey.is_due = true;
    }

    /// The size report for the other shards. `bytes` is the stored size of this shard.
    pub(super) fn report(&self, bytes: u64) -> SizeReport {
        let size = ShardSize { bytes: bytes.saturating_sub(self.dead_bytes()), is_stuck: self.is_stuck() };
        SizeReport { size, bands: self.bands_of(size.bytes).map(Arc::from) }
    }

    /// The bands of the last survey, and one for the growth since. Without it, a newer key of another shard could leave in its place.
    fn bands_of(&self, live_bytes: u64) -> Option<Vec<Band>> {
        let mut bands = self.survey.bands.clone()?;
        let growth = Band { rank: self.survey.new_rank, bytes: live_bytes.saturating_sub(self.survey.bytes) };
        if growth.bytes > 0 && !self.is_stuck() {
            bands.insert(bands.partition_point(|band| band.rank <= growth.rank), growth);
        }
        Some(bands)
    }

    fn needs_survey(&self, live_bytes: u64, has_excess: bool) -> bool {
        let Survey { bands, is_due, bytes, changes, .. } = &self.survey;
        // All keys that were written since the last survey are young, so a burst must not wait for the tick.
        let has_many_young =
            self.policy() == Eviction::VolatileTtl && 2 * YOUNG_DIVISOR * changes > self.pool.len();
        bands.is_none() || has_many_young || *is_due && (*changes > 0 || *bytes != live_bytes || has_excess)
    }

    /// Evicts the keys that fall to this shard, and limits the requests that follow in the proposal.
    ///
    /// # Errors
    /// A record is damaged, or the disk is full. The proposal has the evictions that were possible.
    pub(super) fn run(
        &mut self,
        proposal: &mut Proposal<'_>,
        upkeep: &mut Upkeep,
        fill: Fill<'_>,
    ) -> Result<(), Error> {
        let evicted = self.evict(proposal, upkeep, fill);
        let stop = evicted.as_ref().map_or(Stop::Stuck, |stop| *stop);
        if matches!(stop, Stop::AwaitsSweep | Stop::Paused | Stop::Searching | Stop::Locked) {
            upkeep.tick();
        }
        let ceiling = fill.limit.ceiling();
        let is_bound = self.is_stuck() || matches!(stop, Stop::Searching | Stop::Stuck) || ceiling < 0;
        let room = ceiling.saturating_sub_unsigned(fill.bytes);
        // Garbage must get no write rejected, so the writes wait until its removal has made room. That wait ends, because each proposal
        // removes some and no request adds any. The limit holds too: only one proposal can cross it before the next wait.
        let is_making_room = upkeep.is_behind() && ceiling > 0;
        let awaits_room = is_bound && is_making_room && proposal.growth() > room;
        upkeep.hold_for_eviction(awaits_room || stop == Stop::Paused && self.debt > 0);
        let growth_max = if is_bound && !is_making_room { room } else { i64::MAX };
        proposal.allow(Allowance { growth_max, request_bytes_max: fill.limit.max_bytes });
        self.own_growth = Some(proposal.growth());
        evicted.map(drop)
    }

    /// Notes the changes of a finished proposal.
    pub(super) fn note(&mut self, proposed: &Proposed, upkeep: &mut Upkeep) {
        // Dead pages count against the limit, so they must go before the next decision.
        if !proposed.cleared.is_empty() {
            upkeep.tick();
        }
        if self.policy() == Eviction::Never {
            return;
        }
        if let Some(own_growth) = self.own_growth.take() {
            self.debt += DEBT_PER_BYTE * u64::try_from(proposed.growth - own_growth).unwrap_or(0);
        }
        for change in changes::each(&proposed.changes).filter(changes::Changed::changes_key) {
            let position = Position::of(change.name);
            self.survey.changes += 1;
            if !change.has_value() {
                self.ranking.uses.forget(position);
                self.pool.remove(position);
            } else if self.policy().is_volatile() && !change.has_deadline() {
                self.pool.remove(position);
            } else {
                self.doubt(position, change.name);
            }
        }
        self.pool.trim();
    }

    fn evict(
        &mut self,
        proposal: &mut Proposal<'_>,
        upkeep: &mut Upkeep,
        fill: Fill<'_>,
    ) -> Result<Stop, Error> {
        if !upkeep.is_behind() {
            self.unswept.retain(|pages| pages.revision > fill.applied_revision);
        }
        let stored_bytes = |proposal: &Proposal<'_>| fill.bytes.saturating_add_signed(proposal.growth());
        let has_excess = fill.limit.excess(stored_bytes(proposal)) > 0;
        if !has_excess {
            self.debt = 0;
        }
        if !fill.limit.is_near(stored_bytes(proposal)) {
            self.survey.bands = None;
            return Ok(Stop::Done);
        }
        let obstacle = if self.is_stuck() {
            Some(Stop::Stuck)
        } else if proposal.locks().is_some_and(|locks| locks.is_held(Target::Shard)) {
            Some(Stop::Locked)
        } else {
            upkeep.may_have_backlog().then_some(Stop::AwaitsSweep)
        };
        if let Some(stop) = obstacle {
            return Ok(if has_excess { stop } else { Stop::Done });
        }

        for name in std::mem::take(&mut self.locked) {
            self.doubt(Position::of(&name), &name);
        }
        let mut effort = Effort::default();
        let mut counted = 0;
        self.note_dead_pages(proposal, &mut counted)?;
        let mut live_bytes = stored_bytes(proposal).saturating_sub(self.dead_bytes());
        if self.needs_survey(live_bytes, has_excess) {
            self.take_survey(proposal, upkeep, fill.limit, live_bytes, &mut effort)?;
        }
        let quota = fill.limit.quota(live_bytes, &self.bands_of(live_bytes).unwrap_or_default());
        let rank_max = quota.rank_max.max(self.survey.tolerated_rank);
        let target_bytes = live_bytes.saturating_sub(quota.bytes);
        self.debt = self.debt.min(quota.bytes);

        let mut has_evicted = false;
        loop {
            self.note_dead_pages(proposal, &mut counted)?;
            let before =
                std::mem::replace(&mut live_bytes, stored_bytes(proposal).saturating_sub(self.dead_bytes()));
            self.note_freed(before.saturating_sub(live_bytes));
            if live_bytes <= target_bytes {
                return Ok(if self.unswept.is_empty() { Stop::Done } else { Stop::AwaitsSweep });
            } else if effort.work >= WORK_MAX && !has_evicted && self.pool.len() == 0 {
                return Ok(Stop::Searching);
            } else if effort.work >= WORK_MAX || effort.work >= USUAL_WORK && has_evicted && self.debt == 0 {
                return Ok(Stop::Paused);
            }
            effort.work += 1;
            let lacks_samples =
                self.credit < CREDIT_PER_EVICTION || self.samples < FIRST_SAMPLES || self.pool.len() == 0;
            if lacks_samples && !self.pool.is_whole() {
                self.sample(proposal, upkeep, &mut effort)?;
                continue;
            }
            let Some((position, rank, candidate)) = self.pool.in_order().next() else {
                return Ok(if self.locked.is_empty() { Stop::Stuck } else { Stop::Locked });
            };
            if rank > rank_max {
                self.debt = 0;
                return Ok(Stop::Done);
            }
            let name = candidate.name().clone();
            // A key that was used since its last rank has moved back in the pool.
            if let Some((key, _)) = self.judge(proposal, position, name)?.filter(|(_, now)| *now <= rank) {
                self.credit = self.credit.saturating_sub(CREDIT_PER_EVICTION);
                proposal.evict(key)?;
                self.pool.remove(position);
                has_evicted = true;
            }
        }
    }

    fn dead_bytes(&self) -> u64 {
        self.unswept.iter().fold(0, |sum: u64, pages| sum.saturating_add(pages.bytes))
    }

    /// Measures the pages of the keys that the proposal has deleted after the first `counted` ones.
    fn note_dead_pages(&mut self, proposal: &Proposal<'_>, counted: &mut usize) -> Result<(), Error> {
        let bytes = proposal.dead_bytes(counted)?.unwrap_or(u64::MAX);
        match self.unswept.back_mut() {
            _ if bytes == 0 => {}
            // One item for all keys of a proposal keeps the sum quick.
            Some(last) if last.revision > proposal.base_revision() => {
                *last = Unswept { revision: proposal.revision(), bytes: last.bytes.saturating_add(bytes) };
            }
            _ => self.unswept.push_back(Unswept { revision: proposal.revision(), bytes }),
        }
        Ok(())
    }

    /// Takes evicted bytes off the debt and off the first bands.
    fn note_freed(&mut self, mut bytes: u64) {
        self.debt = self.debt.saturating_sub(bytes);
        self.survey.bytes = self.survey.bytes.saturating_sub(bytes);
        if let Some(bands) = &mut self.survey.bands {
            bands.retain_mut(|band| {
                let taken = band.bytes.min(bytes);
                bytes -= taken;
                band.bytes -= taken;
                band.bytes > 0
            });
        }
    }

    /// Marks a key to be read again, if it lies in the pool's arc.
    fn doubt(&mut self, position: Position, name: &[u8]) {
        if self.pool.covers(position) {
            self.pool.put(position, UNJUDGED, Candidate::Doubted(Bytes::copy_from_slice(name)));
        }
    }

    /// Reads a key of the pool, and ranks it again. Returns the key with its rank, if it may be evicted.
    fn judge(
        &mut self,
        proposal: &mut Proposal<'_>,
        position: Position,
        name: Bytes,
    ) -> Result<Option<(EvictableKey, u64)>, Error> {
        // A damaged key must not block the others.
        self.pool.remove(position);
        if proposal.is_locked(position) {
            self.locked.push(name);
            return Ok(None);
        }
        let Some(key) = proposal.evictable(&name)?.filter(|key| self.ranking.may_take(key)) else {
            return Ok(None);
        };
        let rank = self.ranking.of(position, &key);
        self.pool.put(position, rank, Candidate::Known(key.clone()));
        Ok(Some((key, rank)))
    }

    /// Extends the pool by the next keys.
    fn sample(
        &mut self,
        proposal: &mut Proposal<'_>,
        upkeep: &mut Upkeep,
        effort: &mut Effort,
    ) -> Result<(), Error> {
        let ahead = self.pool.ahead();
        let sample = proposal.sample_keys(ahead.clone())?;
        self.pool.extend(sample.next);
        self.samples += 1;
        effort.work += 1 + sample.records + sample.bytes / 1024;
        // Credit that was earned without candidates must not pay for a run of poor choices.
        self.credit = self.credit.min(CREDIT_PER_EVICTION) + sample.records + sample.bytes / BYTES_PER_CREDIT;
        for key in sample.keys.into_iter().filter(|key| self.ranking.may_take(key)) {
            let position = Position::of(&key.name);
            self.credit += CREDIT_PER_CANDIDATE;
            self.pool.put(position, self.ranking.of(position, &key), Candidate::Known(key));
        }
        for name in sample.doubtful {
            self.doubt(Position::of(&name), &name);
        }
        let unstored = effort.unstored.get_or_insert_with(|| {
            proposal.changed_keys().into_iter().map(|name| (Position::of(&name), name)).collect()
        });
        for (position, name) in unstored.iter().filter(|(position, _)| ahead.contains(position)) {
            self.doubt(*position, name);
        }
        self.pool.trim();
        // An earlier leader may have left these pages.
        if let Some(position) = sample.garbage {
            upkeep.begin_gc_scan(position);
        }
        Ok(())
    }

    /// Brings the ranks in the pool and the bands up to date.
    fn take_survey(
        &mut self,
        proposal: &mut Proposal<'_>,
        upkeep: &mut Upkeep,
        limit: &SharedLimit,
        live_bytes: u64,
        effort: &mut Effort,
    ) -> Result<(), Error> {
        let lacks_keys = |pool: &Pool| !pool.is_whole() && pool.len() < SURVEY_KEYS;
        while lacks_keys(&self.pool) && effort.work < USUAL_WORK {
            self.sample(proposal, upkeep, effort)?;
        }
        let doubted = self.pool.in_order().take_while(|(_, rank, _)| *rank == UNJUDGED);
        let doubted: Vec<_> = doubted.map(|(position, _, key)| (position, key.name().clone())).collect();
        for (position, name) in doubted {
            self.judge(proposal, position, name)?;
        }
        self.ranking.renew(&self.pool, limit, live_bytes, proposal.now_ms());
        self.pool.rank_again(|position, key| self.ranking.of(position, key));
        let tolerated =
            self.pool.in_order().nth(self.pool.len() / BAND_DIVISOR).filter(|_| !self.pool.is_whole());
        self.survey = Survey {
            tolerated_rank: tolerated.map_or(UNJUDGED, |(_, rank, _)| rank),
            bands: Some(self.estimate_bands(proposal, live_bytes)),
            is_due: false,
            bytes: live_bytes,
            new_rank: self.ranking.of_new_key(proposal.now_ms()),
            changes: 0,
        };
        Ok(())
    }

    /// Summarizes the pool as bands. Each key of the pool stands for an equal number of the shard's keys.
    fn estimate_bands(&self, proposal: &Proposal<'_>, live_bytes: u64) -> Vec<Band> {
        let keys: Vec<_> = self.pool.known().collect();
        let sampled_bytes: u64 = keys.iter().map(|(_, key)| key.known_bytes).sum();
        let known_bytes = if self.pool.is_whole() {
            Some(sampled_bytes)
        } else {
            let totals = proposal.stored_totals();
            let count =
                totals.map(|totals| if self.policy().is_volatile() { totals.ending } else { totals.keys });
            count.map(|count| scale(sampled_bytes, count, keys.len() as u64))
        };
        let known_bytes = known_bytes.unwrap_or(live_bytes).min(live_bytes);
        // Only a scan could measure the pages of a key, so each key with pages gets their average.
        let with_pages = keys.iter().filter(|(_, key)| key.has_pages).count() as u64;
        let page_bytes = scale(live_bytes - known_bytes, 1, with_pages);

        let mut bands = Vec::new();
        let mut rest = keys.as_slice();
        while let Some((rank, _)) = rest.first() {
            let count = ((keys.len() - rest.len()) / 2).min(keys.len() / BAND_DIVISOR).clamp(1, rest.len());
            let band;
            (band, rest) = rest.split_at(count);
            let own_known = band.iter().map(|(_, key)| key.known_bytes).sum();
            let own_pages = page_bytes * band.iter().filter(|(_, key)| key.has_pages).count() as u64;
            bands.push(Band { rank: *rank, bytes: scale(own_known, known_bytes, sampled_bytes) + own_pages });
        }
        bands
    }
}

/// Multiplies by a fraction. Returns 0 if its denominator is 0.
fn scale(bytes: u64, numerator: u64, denominator: u64) -> u64 {
    let product = u128::from(bytes) * u128::from(numerator);
    product.checked_div(denominator.into()).map_or(0, |scaled| u64::try_from(scaled).unwrap_or(u64::MAX))
}
