//! The dense form: six bits for each register, lowest bit first, so three bytes hold four registers.

const RANK_MASK: u32 = 63;

pub(super) fn ranks(body: &[u8]) -> impl Iterator<Item = u8> {
    body.as_chunks()
        .0
        .iter()
        .flat_map(|group| [0, 6, 12, 18].map(|shift| (unpack(*group) >> shift & RANK_MASK) as u8))
}

pub(super) fn encode(ranks: &[u8]) -> Vec<u8> {
    let bits = |four: &[u8; 4]| four.iter().rev().fold(0, |bits, rank| bits << 6 | u32::from(*rank));
    ranks.as_chunks().0.iter().map(bits).flat_map(pack).collect()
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

fn unpack([low, middle, high]: [u8; 3]) -> u32 {
    u32::from_le_bytes([low, middle, high, 0])
}

fn pack(bits: u32) -> [u8; 3] {
    let [group @ .., _] = bits.to_le_bytes();
    group
}
