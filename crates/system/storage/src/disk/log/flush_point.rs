//! The point of the WAL up to which the tree has all batches. A flush stores it in the tree, atomically with their records.

/// Big-endian numbers of 8 bytes. Format 1 has only the first one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FlushPoint {
    /// The number of the last logged batch.
    pub(super) last: u64,
    /// The count of all unlogged batches so far.
    pub(super) unlogged: u64,
    /// The segment at which a replay begins; 0 for the oldest file.
    pub(super) segment: u64,
    /// The file with the index of the Raft entries; 0 if there are none.
    pub(super) index: u64,
}

impl FlushPoint {
    pub(super) fn encode(self) -> Vec<u8> {
        match self.segment {
            0 => self.last.to_be_bytes().to_vec(),
            _ => [self.last, self.unlogged, self.segment, self.index].map(u64::to_be_bytes).concat(),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Self {
        let mut numbers = bytes.as_chunks().0.iter().map(|number| u64::from_be_bytes(*number));
        let mut next = || numbers.next().unwrap_or(0);
        Self { last: next(), unlogged: next(), segment: next(), index: next() }
    }
}
