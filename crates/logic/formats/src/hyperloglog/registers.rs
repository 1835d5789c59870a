//! The union of HyperLogLogs, for PFCOUNT and PFMERGE.

use super::estimate::Histogram;
use super::header::{Header, Invalid, REGISTERS};
use super::{dense, estimate, sparse};

/// The registers of a HyperLogLog. The default has no elements.
#[derive(Clone, Debug)]
pub struct Registers {
    ranks: Vec<u8>,
    has_dense_input: bool,
}

/// As [`Registers::count`] for one stored HyperLogLog, without a copy of its registers.
pub fn count(stored: &[u8]) -> Result<u64, Invalid> {
    let (header, body) = Header::split(stored)?;
    let histogram = if header.is_dense { dense::histogram(body) } else { sparse::histogram(body)? };
    Ok(estimate::count(&histogram))
}

impl Default for Registers {
    fn default() -> Self {
        Self { ranks: vec![0; REGISTERS], has_dense_input: false }
    }
}

impl Registers {
    /// Adds the elements of a stored HyperLogLog. An error changes nothing.
    pub fn merge(&mut self, stored: &[u8]) -> Result<(), Invalid> {
        let (header, body) = Header::split(stored)?;
        if header.is_dense {
            dense::merge(body, &mut self.ranks);
        } else {
            for (own, other) in self.ranks.iter_mut().zip(sparse::ranks(body)?) {
                *own = other.max(*own);
            }
        }
        self.has_dense_input |= header.is_dense;
        Ok(())
    }

    /// The estimate that PFCOUNT returns. It is at most `i64::MAX`.
    pub fn count(&self) -> u64 {
        let mut histogram = Histogram::default();
        for rank in &self.ranks {
            histogram.add(*rank, 1);
        }
        estimate::count(&histogram)
    }

    /// The string that PFMERGE stores. It is dense if an input was dense, or if the sparse form is too long.
    pub fn encode(&self) -> Vec<u8> {
        let sparse = if self.has_dense_input { None } else { sparse::encode(&self.ranks) };
        let mut header = Header::default();
        header.is_dense = sparse.is_none();
        header.join(&sparse.unwrap_or_else(|| dense::encode(&self.ranks)))
    }
}
