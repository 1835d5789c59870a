//! Decides whether the watched keys of a transaction have changed.
//!
//! A record contains the revision of its last change, but a deletion leaves no record. So a leader remembers its latest deletions,
//! and finds earlier ones in the log.
//!
//! Invariant: a client hears of an abort only after the change of a watched key is committed, or if the log has dropped the watched
//! revision.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, planted};
use slipring_raft::Body;
use slipring_replica::{Proposal, changes};
use slipring_requests::Progress;
use xxhash_rust::xxh3::xxh3_64;

use super::field_expiry::{ExpiredFields, expire};
use super::job_runner::JobRunner;
use super::{Replica, ReplicaContext};

/// The leaders of a bucket together remember at most this many deletions.
const DELETIONS_MAX: usize = 65_536;
/// A search through more bytes of the log runs on a thread without other tasks.
const LONG_SEARCH_BYTES: u64 = 256 * 1024;

/// All deletions after a revision, in order.
#[derive(Clone)]
pub(super) struct RecentDeletions {
    after: u64,
    /// The revision of the last noted change.
    until: u64,
    deletions: VecDeque<Deletion>,
    capacity: usize,
}

#[derive(Clone, Copy)]
struct Deletion {
    fingerprint: u64,
    revision: u64,
}

/// The fingerprints of watched keys without a record, each with its watched revision.
type AbsentKeys = BTreeMap<u64, u64>;

impl RecentDeletions {
    /// Begins after a revision. `shards` is the bucket's shard count.
    pub(super) fn new(after: u64, shards: u8) -> Self {
        Self {
            after,
            until: after,
            deletions: VecDeque::new(),
            capacity: DELETIONS_MAX / usize::from(shards),
        }
    }

    /// Whether the list is complete up to exactly this revision.
    pub(super) fn end_at(&self, revision: u64) -> bool {
        self.until == revision
    }

    /// The latest deletions, within the capacity of a half of the shard.
    pub(super) fn halved(&self) -> Self {
        let mut half = Self { capacity: self.capacity / 2, ..self.clone() };
        let surplus = half.deletions.len().saturating_sub(half.capacity);
        half.after = half.deletions.drain(..surplus).next_back().map_or(half.after, |oldest| oldest.revision);
        half
    }

    /// Notes the deletions of the next entry.
    pub(super) fn note(&mut self, changes: &[u8], revision: u64) {
        self.until = revision;
        for deletion in deletions(changes, revision) {
            if self.deletions.len() == self.capacity
                && let Some(oldest) = self.deletions.pop_front()
            {
                self.after = oldest.revision;
            }
            self.deletions.push_back(deletion);
        }
    }
}

impl Deletion {
    fn aborts(&self, keys: &AbsentKeys) -> bool {
        keys.get(&self.fingerprint).is_some_and(|watched| self.revision > *watched)
    }
}

impl Replica {
    /// Notes the deletions of the entry that is being applied. Without `shards=auto`, the next leader can find them in its log.
    #[inline]
    pub(super) fn note_applied_deletions(&mut self, ctx: &ReplicaContext<'_>, changes: &[u8], revision: u64) {
        let (id, before) = (ctx.shard.id, self.raft.applied().1.revision);
        if self.applied_deletions.is_none() && ctx.view.layout.shard_bytes(id.bucket).is_none() {
            return;
        }
        self.applied_deletions.take_if(|known| !known.end_at(before));
        self.applied_deletions
            .get_or_insert_with(|| RecentDeletions::new(before, id.of))
            .note(changes, revision);
    }
}

impl JobRunner<'_> {
    /// Checks that no key has changed after its revision.
    ///
    /// # Errors
    /// `Conflict`: a key has changed, or the log cannot tell.
    pub(super) fn check_watched(
        &self,
        ctx: &ReplicaContext<'_>,
        watched: &[(Bytes, u64)],
        proposal: &mut Proposal<'_>,
    ) -> Result<Progress, Error> {
        let base = proposal.base_revision();
        let mut absent = AbsentKeys::new();
        for (name, revision) in watched {
            // The log has no deletions from before a conversion.
            if *revision < ctx.view.layout.conversions().revision_floor(ctx.bucket.id) {
                return Err(has_changed());
            }
            match proposal.last_change(name)? {
                // A change in this proposal may only free the space of an old deletion.
                Some(changed) if changed > base && proposal.revision() > base => {
                    return Ok(Progress::Later);
                }
                Some(changed) if changed > *revision => return Err(has_changed()),
                // The next proposal finds the removal of a field as an earlier change.
                Some(_) if expire(proposal, name)? != ExpiredFields::None => return Ok(Progress::Later),
                Some(_) => {}
                None => {
                    let earliest = absent.entry(fingerprint(name)).or_insert(*revision);
                    *earliest = (*earliest).min(*revision);
                }
            }
        }
        match self.has_deleted(ctx, &absent, base) {
            Some(false) => Ok(Progress::Done),
            Some(true) => Err(has_changed()),
            None => {
                ctx.shard.host.metrics.unproven_aborts.inc();
                let message = "the log no longer shows whether a key of the transaction has changed; nothing was done: read it \
                               again, and repeat";
                Err(Error::new(ErrorKind::Conflict, message))
            }
        }
    }

    /// Whether one of the keys was deleted after its revision, and up to `until`. `None` if the log cannot tell.
    fn has_deleted(&self, ctx: &ReplicaContext<'_>, keys: &AbsentKeys, until: u64) -> Option<bool> {
        let Some(since) = keys.values().copied().min() else { return Some(false) };
        let recent = self.deletions;
        let aborts = |deletion: Deletion| deletion.revision <= until && deletion.aborts(keys);
        let mut later = recent.deletions.iter().rev().take_while(|deletion| deletion.revision > since);
        if later.any(|deletion| aborts(*deletion)) {
            return Some(true);
        }
        if since >= recent.after {
            return Some(false);
        }
        let log = self.raft.log();
        let before = log.last_up_to(since)?;
        let last = log.last().index.min(log.last_up_to(recent.after)? + 1);
        let search = || {
            for index in before + 1..=last {
                let entry = ctx.shard.store.entry(ctx.disk(), index).ok()??;
                if let Body::Changes { changes, .. } = &entry.body
                    && deletions(changes, entry.totals.revision).any(aborts)
                {
                    return Some(true);
                }
            }
            Some(false)
        };
        if log.bytes_between(before, last) > LONG_SEARCH_BYTES {
            slipring_tasks::block_in_place(search)
        } else {
            search()
        }
    }
}

/// The deletions and expiries of keys among changes that end at a revision.
fn deletions(bytes: &[u8], last: u64) -> impl Iterator<Item = Deletion> {
    changes::with_revisions(bytes, last).filter_map(|(change, revision)| {
        let is_deletion = !change.has_value() && change.changes_key();
        is_deletion.then(|| Deletion { fingerprint: fingerprint(change.name), revision })
    })
}

fn fingerprint(name: &[u8]) -> u64 {
    // Planted bug: the deletion of another key counts as a change of a watched key.
    if planted("SharedDeletionNotes") { xxh3_64(name) % 16 } else { xxh3_64(name) }
}

fn has_changed() -> Error {
    let message = "a key of the transaction has changed; nothing was done: read it again, and repeat";
    Error::new(ErrorKind::Conflict, message)
}
