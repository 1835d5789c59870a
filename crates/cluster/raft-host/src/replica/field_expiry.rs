//! A leader removes the expired fields of hashes, also if no command opens them.
//!
//! A field has no record of its own, so the expiry times of records do not show it. The leader notes the earliest time of each hash
//! instead: from the commands that set one, and from a search through the headers when it begins to lead.
//!
//! Invariant: after that search, each hash with a field that expires is noted with that time or an earlier one, or was dropped for a
//! later search.

use bytes::Bytes;
use slipring_model::{Error, Position, record_name};
use slipring_replica::Proposal;
use slipring_service::Kind;

use crate::deadlines::Deadlines;

/// The most hashes that the leader of a shard notes. A later search finds the others.
const HASHES_MAX: usize = if cfg!(test) { 64 } else { 16 * 1024 };
/// One proposal opens at most this many hashes, and stops once it has changed `CHANGED_BYTES_MAX`.
const OPENED_MAX: usize = 256;
const CHANGED_BYTES_MAX: usize = 1024 * 1024;
/// A locked hash is tried again after this time.
const RETRY_MS: u64 = 100;

/// The hashes of a shard that have expiring fields.
pub(super) struct FieldExpiries(Deadlines);

/// The expired fields of a hash, after an attempt to remove them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpiredFields {
    None,
    Removed,
    /// Some expired fields remain for a later proposal that takes changes.
    Left,
}

impl Default for FieldExpiries {
    fn default() -> Self {
        Self(Deadlines::new(HASHES_MAX, usize::MAX))
    }
}

impl FieldExpiries {
    /// Notes a time from which the hash with this header may have an expired field.
    pub(super) fn note(&mut self, name: &Bytes, at_ms: u64) {
        self.0.note(name, at_ms);
    }

    /// Reads the earliest field expiry of a hash, and notes it if there is one.
    ///
    /// # Errors
    /// A record is damaged.
    pub(super) fn look_up(&mut self, proposal: &mut Proposal<'_>, name: &Bytes) -> Result<(), Error> {
        let mut first_ms = Some(proposal.now_ms() + RETRY_MS);
        if !proposal.is_locked(Position::of(name)) {
            proposal.run_on_demand(proposal.shard(), false, &|| Ok(()), |keys| {
                first_ms = slipring_types::first_field_expiry(keys, &key_of(name))?;
                Ok(())
            })?;
        }
        if let Some(at_ms) = first_ms {
            self.note(name, at_ms);
        }
        Ok(())
    }

    /// There is no work before this Unix millisecond.
    pub(super) fn next_due_ms(&self) -> u64 {
        self.0.next_due_ms()
    }

    /// Whether a noted hash is due.
    pub(super) fn is_behind(&self, expired_ms: u64) -> bool {
        self.0.is_behind(expired_ms)
    }

    /// Whether a dropped hash may be due. The caller must then search all headers.
    pub(super) fn take_need_for_search(&mut self, expired_ms: u64) -> bool {
        !self.is_behind(expired_ms) && self.0.take_need_for_search(expired_ms)
    }

    /// Removes expired fields from the first hashes that are due at `expired_ms`.
    ///
    /// # Errors
    /// A record is damaged, or the disk is full.
    pub(super) fn expire_due(&mut self, proposal: &mut Proposal<'_>, expired_ms: u64) -> Result<(), Error> {
        for _ in 0..OPENED_MAX {
            if proposal.sizes().0 >= CHANGED_BYTES_MAX {
                break;
            }
            let Some(name) = self.0.take_due(expired_ms) else { break };
            if !proposal.is_locked(Position::of(&name)) {
                expire(proposal, &name).inspect_err(|_| self.note(&name, proposal.now_ms() + RETRY_MS))?;
            }
            self.look_up(proposal, &name)?;
        }
        Ok(())
    }
}

/// Removes a key that has expired, or some of its expired fields. A field has no record, so its expiry has no revision until then.
pub(super) fn expire(proposal: &mut Proposal<'_>, name: &Bytes) -> Result<ExpiredFields, Error> {
    if proposal.kind(name)? != Kind::Hash {
        return Ok(ExpiredFields::None);
    }
    let mut is_complete = true;
    // The leader drops the events after the commit, unless a client wants them.
    let mut outcome = proposal.run_on_demand(proposal.shard(), true, &|| Ok(()), |keys| {
        is_complete = slipring_types::expire_fields(keys, &key_of(name))?;
        Ok(())
    })?;
    if outcome.changes.is_empty() {
        return Ok(ExpiredFields::None);
    }
    // A full disk must accept the removal.
    outcome.produces = false;
    if !proposal.take(&mut outcome)? {
        return Ok(ExpiredFields::Left);
    }
    proposal.note_events(outcome.events);
    Ok(if is_complete { ExpiredFields::Removed } else { ExpiredFields::Left })
}

fn key_of(name: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&record_name::key_of(name))
}
