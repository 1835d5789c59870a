//! The header of a queue: a mark with the version of the format, and five counters.

use serde::{Deserialize, Serialize};
use slipring_service::QUEUE_MARK;

/// The counters of a queue. All are 0 if the queue does not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// The messages that wait for a receiver or for the end of their delay.
    pub waiting: u64,
    /// The messages that a receiver has. If a lease has ended, its message counts here until a receive finds it.
    pub leased: u64,
    /// The dead letters, with those that a receiver has.
    pub dead: u64,
    /// All messages that the queue has accepted.
    pub sent: u64,
    /// All messages and dead letters that were acknowledged.
    pub acknowledged: u64,
}

impl Stats {
    /// The messages that the queue stores.
    pub(crate) fn stored(&self) -> u64 {
        self.waiting.saturating_add(self.leased).saturating_add(self.dead)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let counters = [self.waiting, self.leased, self.dead, self.sent, self.acknowledged];
        [QUEUE_MARK, counters.map(u64::to_be_bytes).as_flattened()].concat()
    }

    /// `None` if the bytes are another value.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (counters, []) = bytes.strip_prefix(QUEUE_MARK)?.as_chunks() else { return None };
        let counters: [[u8; 8]; 5] = counters.try_into().ok()?;
        let [waiting, leased, dead, sent, acknowledged] = counters.map(u64::from_be_bytes);
        Some(Self { waiting, leased, dead, sent, acknowledged })
    }
}
