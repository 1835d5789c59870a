//! The point of the WAL up to which the tree has all batches. A flush stores it in the tree, atomically with their records.

/// Big-endian numbers of 8 bytes. Missing ones count as 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::disk) struct FlushPoint {
    /// The number of the last logged batch.
    pub(in crate::disk) last: u64,
    /// The count of all unlogged batches so far.
    pub(super) unlogged: u64,
    /// The segment at which a replay begins; 0 for the oldest file.
    pub(in crate::disk) segment: u64,
    /// The file with the index of the Raft entries; 0 if there are none.
    pub(super) index: u64,
}

impl FlushPoint {
    /// The point after the given number of batches that precede all segments.
    pub(in crate::disk) fn after(batches: u64) -> Self {
        Self { last: batches, ..Self::default() }
    }

    pub(in crate::disk) fn encode(self) -> Vec<u8> {
        [self.last, self.unlogged, self.segment, self.index].map(u64::to_be_bytes).concat()
    }

    pub(in crate::disk) fn decode(bytes: &[u8]) -> Self {
        let mut numbers = bytes.as_chunks().0.iter().map(|number| u64::from_be_bytes(*number));
        let mut next = || numbers.next().unwrap_or(0);
        Self { last: next(), unlogged: next(), segment: next(), index: next() }
    }
}
