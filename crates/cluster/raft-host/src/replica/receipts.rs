//! Receipts: an entry names the forwarded writes that it has, with their responses. So a write that is repeated after an election runs
//! only once.
//!
//! A leader looks for receipts only in earlier terms. They are final, because its own first entry is committed.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use slipring_model::planted;
use slipring_raft::Body;

use super::{Replica, ReplicaContext};
use crate::clock::Lag;
use crate::job::Job;
use crate::message::Doubt;

/// A larger response is left out. If its write is repeated, the client hears that the outcome is unknown.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;
/// A leader reads at most so many bytes of its log for the repeated writes of a proposal.
const SEARCH_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// These bytes and the lag of the shard's clock may follow the last receipt. No receipt begins like this, so a search ends here.
const LAG_MARK: [u8; 3] = [0, 0, 2];
/// These bytes and the lead of the entry's time over the shard's clock may come last. Since version 14.
const LEAD_MARK: [u8; 3] = [0, 0, 3];

/// The receipts of the entry that splits a shard begin with these bytes. Since version 14.
pub(super) const SPLIT_MARK: [u8; 3] = [0, 0, 4];

/// The number of a node in the layout group, and the number of a job on that node.
type JobId = (u64, u64);

/// The receipts in the last entries of earlier terms.
#[derive(Default)]
pub(super) struct Earlier {
    responses: BTreeMap<JobId, Option<Bytes>>,
    /// The term and the index of the last entry that was not read.
    unread: (u64, u64),
}

pub(super) fn add(receipts: &mut Vec<u8>, id: JobId, response: Option<&[u8]>) {
    let response = response.filter(|response| response.len() <= RESPONSE_BYTES_MAX);
    postcard::to_io(&(id, response), receipts).expect("a receipt is plain data");
}

/// Ends the receipts of an entry with a lag.
pub(super) fn add_lag(receipts: &mut Vec<u8>, lag: Lag) {
    receipts.extend(LAG_MARK);
    postcard::to_io(&lag, receipts).expect("a lag is plain data");
}

/// Ends the receipts of an entry whose time is so many milliseconds ahead of the shard's clock.
pub(super) fn add_lead(receipts: &mut Vec<u8>, lead_ms: u64) {
    receipts.extend(LEAD_MARK);
    postcard::to_io(&lead_ms, receipts).expect("a number is plain data");
}

/// The lag and the lead after the receipts of an entry.
pub(super) fn lag_and_lead(mut receipts: &[u8]) -> (Option<Lag>, u64) {
    while let Ok((_, rest)) = postcard::take_from_bytes::<(JobId, Option<&[u8]>)>(receipts) {
        receipts = rest;
    }
    let lag = receipts.strip_prefix(&LAG_MARK).and_then(|rest| postcard::take_from_bytes(rest).ok());
    let rest = lag.map_or(receipts, |(_, rest)| rest);
    let lead_ms = rest.strip_prefix(&LEAD_MARK).and_then(|rest| postcard::from_bytes(rest).ok());
    (lag.map(|(lag, _)| lag), lead_ms.unwrap_or(0))
}

impl Replica {
    /// Reads the entries in which earlier attempts of these jobs may be.
    pub(super) fn earlier(&mut self, ctx: &ReplicaContext<'_>, jobs: &VecDeque<Job>) -> Earlier {
        let (mut earlier, first) = (Earlier::default(), self.raft.leads_since().unwrap_or(0));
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
            if let Body::Changes { receipts, .. } = &entry.body {
                let mut rest = &receipts[..];
                while let Ok(((id, response), more)) = postcard::take_from_bytes(rest) {
                    earlier.responses.insert(id, response);
                    rest = more;
                }
            }
            index -= 1;
        }
    }
}

impl Earlier {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_keeps_its_stored_form_behind_the_receipts() {
        let mut receipts = Vec::new();
        add(&mut receipts, (0, 0), Some(&Bytes::from_static(&LAG_MARK)));
        add(&mut receipts, (0, 0), None);
        assert_eq!(lag_and_lead(&receipts), (None, 0));
        let stored = [&receipts[..], &[0, 0, 2, 14, 9]].concat();
        let found = lag_and_lead(&stored).0.expect("it has a lag");
        assert_eq!(format!("{found:?}"), "Lag { max_us: 7, until_ms: 9 }");
        add_lag(&mut receipts, found);
        assert_eq!(receipts, stored);
        add_lead(&mut receipts, 5);
        assert!(matches!(lag_and_lead(&receipts), (Some(_), 5)));
    }
}
