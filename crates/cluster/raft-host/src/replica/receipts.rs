//! Receipts: an entry names the forwarded writes that it contains, with their responses. So a write that is repeated after an
//! election runs only once.
//!
//! A leader looks for receipts only in earlier terms. They are final, because its own first entry is committed.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use slipring_model::planted;
use slipring_raft::{Body, JobId, NewReceipts};

use super::{Replica, ReplicaContext};
use crate::job::Job;
use crate::message::Doubt;

/// A larger response is left out. If its write is repeated, the client hears that the outcome is unknown.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;
/// A leader reads at most this many bytes of its log for the repeated writes of a proposal.
const SEARCH_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The receipts in the last entries of earlier terms.
#[derive(Default)]
pub(super) struct EarlierReceipts {
    responses: BTreeMap<JobId, Option<Bytes>>,
    /// The term and the index of the last entry that was not read.
    unread: (u64, u64),
}

pub(super) fn add(receipts: &mut NewReceipts, id: JobId, response: Option<&[u8]>) {
    receipts.add(id, response.filter(|response| response.len() <= RESPONSE_BYTES_MAX));
}

impl Replica {
    /// Reads the entries that may contain earlier attempts of these jobs. Returns `None` if no job had an earlier attempt.
    #[inline]
    pub(super) fn earlier(
        &mut self,
        ctx: &ReplicaContext<'_>,
        jobs: &VecDeque<Job>,
    ) -> Option<EarlierReceipts> {
        jobs.iter().any(|job| job.doubt.is_some()).then(|| self.search_receipts(ctx, jobs))
    }

    #[cold]
    fn search_receipts(&mut self, ctx: &ReplicaContext<'_>, jobs: &VecDeque<Job>) -> EarlierReceipts {
        let (mut earlier, first) = (EarlierReceipts::default(), self.raft.leads_since().unwrap_or(0));
        let doubts = || jobs.iter().filter_map(|job| job.doubt);
        let Some((term, after)) =
            doubts().map(|doubt| doubt.term).min().zip(doubts().map(|doubt| doubt.after).min())
        else {
            return earlier;
        };
        let mut index = first.saturating_sub(1).max(self.raft.log().base().index);
        loop {
            let log = self.raft.log();
            earlier.unread = (log.at(index).map_or(u64::MAX, |(id, _)| id.term), index);
            let is_readable = index > log.base().index && log.bytes_between(index, first) < SEARCH_BYTES_MAX;
            let wanted = is_readable && earlier.may_miss(Doubt { term, after });
            let Some(entry) = wanted.then(|| self.entry(ctx, index)).flatten() else { return earlier };
            if let Body::Changes { notes, .. } = &entry.body {
                earlier.responses.extend(notes.receipts.iter());
            }
            index -= 1;
        }
    }
}

impl EarlierReceipts {
    /// The response of an earlier attempt of a job, or `None` if no attempt has had an effect.
    ///
    /// # Errors
    /// The log does not tell.
    pub(super) fn of(&self, ctx: &ReplicaContext<'_>, job: &Job) -> Result<Option<Bytes>, ()> {
        // Planted bug: a request that is repeated after an election runs a second time.
        let Some(doubt) = job.doubt.filter(|_| !planted("RunRepeatAgain")) else { return Ok(None) };
        let own = || ctx.view.layout.nodes().get(&ctx.local.me).map(|entry| entry.raft_id);
        let origin = job.peer.as_ref().map(|peer| peer.origin).or_else(own).ok_or(())?;
        match self.responses.get(&(origin, job.number)) {
            Some(response) => response.clone().map(Some).ok_or(()),
            None if self.may_miss(doubt) => Err(()),
            None => Ok(None),
        }
    }

    /// Whether an attempt may be in an entry that was not read.
    fn may_miss(&self, doubt: Doubt) -> bool {
        self.unread.0 >= doubt.term && self.unread.1 > doubt.after
    }
}
