//! What an entry carries besides its changes: a control command, the receipts of forwarded writes, and the clock of its leader.
//!
//! On disk and between nodes they are one string of bytes, in that order. Each part besides the receipts begins with a tag that no
//! receipt begins with. Only this module knows that form.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

const LAG_TAG: [u8; 3] = [0, 0, 2];
const LEAD_TAG: [u8; 3] = [0, 0, 3];
const SPLIT_TAG: [u8; 3] = [0, 0, 4];

/// The number of a node in the layout group, and the number of a job on that node.
pub type JobId = (u64, u64);

/// The parts of an entry that change no record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Bytes", into = "Bytes")]
pub struct Notes {
    /// What the replicas do when they apply the entry, besides storing its changes.
    pub control: Option<Control>,
    /// The responses to forwarded writes, in case these are repeated.
    pub receipts: Receipts,
    /// The state of the leader's clock.
    pub clock: ClockNote,
}

/// A command for the replicas themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// The shard ends with this entry, and its halves begin.
    Split,
}

/// What the next leader needs to continue the clock of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockNote {
    /// Present until all leases that a slow clock may have granted have ended.
    pub lag: Option<Lag>,
    /// The milliseconds by which the time of the entry is ahead of the clock.
    pub lead_ms: u64,
}

/// The state of a clock that has granted leases while it may have been behind. It is stored, so its fields must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// The most microseconds by which the clock is behind.
    pub max_us: i64,
    /// The last of these leases ends at this time of the shard.
    pub until_ms: u64,
}

/// The receipts of one entry. They stay encoded, because only a new leader reads them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receipts(Bytes);

/// Collects the receipts of the next entry.
#[derive(Debug, Default)]
pub struct NewReceipts(Vec<u8>);

impl NewReceipts {
    /// Notes that a job has run. Without its response, a repetition has an unknown outcome.
    pub fn add(&mut self, job: JobId, response: Option<&[u8]>) {
        postcard::to_extend(&(job, response), &mut self.0).expect("a receipt is plain data");
    }

    /// The encoded size of the receipts so far.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// The receipts.
    #[must_use]
    pub fn finish(self) -> Receipts {
        Receipts(self.0.into())
    }
}

impl Receipts {
    /// Each job with its response.
    pub fn iter(&self) -> impl Iterator<Item = (JobId, Option<Bytes>)> + '_ {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (job, response) = take_receipt(&mut rest)?;
            Some((job, response.map(|response| self.0.slice_ref(response))))
        })
    }

    /// The encoded size of the receipts.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

fn take_receipt<'b>(bytes: &mut &'b [u8]) -> Option<(JobId, Option<&'b [u8]>)> {
    let (receipt, rest) = postcard::take_from_bytes(bytes).ok()?;
    *bytes = rest;
    Some(receipt)
}

impl From<Notes> for Bytes {
    fn from(Notes { control, receipts, clock }: Notes) -> Self {
        if control.is_none() && clock == ClockNote::default() {
            return receipts.0;
        }
        let mut bytes = Vec::new();
        if let Some(Control::Split) = control {
            bytes.extend(SPLIT_TAG);
        }
        bytes.extend_from_slice(&receipts.0);
        if let Some(lag) = clock.lag {
            postcard::to_extend(&(LAG_TAG, lag), &mut bytes).expect("a lag is plain data");
        }
        if clock.lead_ms > 0 {
            postcard::to_extend(&(LEAD_TAG, clock.lead_ms), &mut bytes).expect("a number is plain data");
        }
        bytes.into()
    }
}

impl From<Bytes> for Notes {
    fn from(bytes: Bytes) -> Self {
        let after_split = bytes.strip_prefix(&SPLIT_TAG);
        let mut rest = after_split.unwrap_or(&bytes);
        let start = bytes.len() - rest.len();
        while take_receipt(&mut rest).is_some() {}
        let receipts = Receipts(bytes.slice(start..bytes.len() - rest.len()));
        let lag = rest.strip_prefix(&LAG_TAG).and_then(|rest| postcard::take_from_bytes(rest).ok());
        let rest = lag.map_or(rest, |(_, rest)| rest);
        let lead_ms = rest.strip_prefix(&LEAD_TAG).and_then(|rest| postcard::from_bytes(rest).ok());
        Self {
            control: after_split.map(|_| Control::Split),
            receipts,
            clock: ClockNote { lag: lag.map(|(lag, _)| lag), lead_ms: lead_ms.unwrap_or(0) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_keep_the_stored_form_of_every_release() {
        let mut receipts = NewReceipts::default();
        receipts.add((0, 0), Some(&LAG_TAG));
        receipts.add((1, 7), None);
        let receipts = receipts.finish();
        let responses: Vec<_> = receipts.iter().collect();
        assert_eq!(responses, [((0, 0), Some(Bytes::from_static(&LAG_TAG))), ((1, 7), None)]);

        let clock = ClockNote { lag: Some(Lag { max_us: 7, until_ms: 9 }), lead_ms: 5 };
        let forms: [(Notes, &[u8]); 5] = [
            (Notes::default(), &[]),
            (Notes { receipts: receipts.clone(), ..Notes::default() }, &[0, 0, 1, 3, 0, 0, 2, 1, 7, 0]),
            (
                Notes { control: None, receipts, clock },
                &[0, 0, 1, 3, 0, 0, 2, 1, 7, 0, 0, 0, 2, 14, 9, 0, 0, 3, 5],
            ),
            (Notes { clock: ClockNote { lag: None, ..clock }, ..Notes::default() }, &[0, 0, 3, 5]),
            (
                Notes { control: Some(Control::Split), clock, ..Notes::default() },
                &[0, 0, 4, 0, 0, 2, 14, 9, 0, 0, 3, 5],
            ),
        ];
        for (notes, stored) in forms {
            assert_eq!(Bytes::from(notes.clone()), stored);
            assert_eq!(Notes::from(Bytes::copy_from_slice(stored)), notes);
        }
    }
}
