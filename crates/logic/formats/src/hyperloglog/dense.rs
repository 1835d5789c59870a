//! The dense form: six bits for each register, lowest bit first, so three bytes hold four registers.

use super::estimate::Histogram;

const RANK_MASK: u32 = 63;

/// Three shifts spread eight registers over the bytes of a word, or pack them again. These are the registers that stay in each.
const QUADS: u64 = 0x00ff_ffff;
const PAIRS: u64 = 0x0000_0fff_0000_0fff;
const SINGLES: u64 = 0x003f_003f_003f_003f;
const HIGH_BITS: u64 = 0x8080_8080_8080_8080;

/// Raises each register to its rank in a body.
pub(super) fn merge(body: &[u8], ranks: &mut [u8]) {
    for (&[a, b, c, d, e, f], own) in body.as_chunks().0.iter().zip(ranks.as_chunks_mut().0) {
        let mut theirs = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
        theirs = theirs & QUADS | (theirs & !QUADS) << 8;
        theirs = theirs & PAIRS | (theirs & !PAIRS) << 4;
        theirs = theirs & SINGLES | (theirs & !SINGLES) << 2;
        let ours = u64::from_le_bytes(*own);
        // No rank has the high bit of its byte. So that bit survives the subtraction where our rank is not the lower one.
        let keep = (((ours | HIGH_BITS).wrapping_sub(theirs) & HIGH_BITS) >> 7).wrapping_mul(0xff);
        *own = (ours & keep | theirs & !keep).to_le_bytes();
    }
}

pub(super) fn histogram(body: &[u8]) -> Histogram {
    // Most registers have one of a few ranks. With one counter for each rank, every addition would wait for an earlier one.
    let mut lanes: [Histogram; 4] = Default::default();
    for group in body.as_chunks().0 {
        for (lane, rank) in lanes.iter_mut().zip(ranks_of(*group)) {
            lane.add(rank, 1);
        }
    }
    Histogram::sum(&lanes)
}

pub(super) fn encode(ranks: &[u8]) -> Vec<u8> {
    let mut body = vec![0; ranks.len() / 4 * 3];
    for (eight, group) in ranks.as_chunks().0.iter().zip(body.as_chunks_mut::<6>().0) {
        let mut bits = u64::from_le_bytes(*eight);
        bits = bits & SINGLES | (bits & !SINGLES) >> 2;
        bits = bits & PAIRS | (bits & !PAIRS) >> 4;
        bits = bits & QUADS | (bits & !QUADS) >> 8;
        let [packed @ .., _, _] = bits.to_le_bytes();
        *group = packed;
    }
    body
}

#[inline(always)]
fn ranks_of(group: [u8; 3]) -> [u8; 4] {
    let bits = unpack(group);
    let rank = |shift: u32| (bits >> shift & RANK_MASK) as u8;
    [rank(0), rank(6), rank(12), rank(18)]
}

pub(super) fn rank(body: &[u8], index: usize) -> u8 {
    let group = body.as_chunks().0.get(index / 4).expect("a dense body has all registers");
    (unpack(*group) >> (index % 4 * 6) & RANK_MASK) as u8
}

pub(super) fn set(body: &mut [u8], index: usize, rank: u8) {
    let group = body.as_chunks_mut().0.get_mut(index / 4).expect("a dense body has all registers");
    let shift = index % 4 * 6;
    *group = pack(unpack(*group) & !(RANK_MASK << shift) | u32::from(rank) << shift);
}

#[inline(always)]
fn unpack([low, middle, high]: [u8; 3]) -> u32 {
    u32::from_le_bytes([low, middle, high, 0])
}

#[inline(always)]
fn pack(bits: u32) -> [u8; 3] {
    let [group @ .., _] = bits.to_le_bytes();
    group
}
