//! The sparse form: runs of registers with the same rank.
//!
//! `00llllll` is a run of up to 64 empty registers, and `01llllll llllllll` of up to 16,384. `1rrrrrll` is a run of up to
//! four registers with a rank of up to 32. Each field holds its number minus one.

use super::estimate::Histogram;
use super::header::{HEADER_BYTES, Invalid, REGISTERS};

/// The default of `hll-sparse-max-bytes`, without the header.
const BODY_BYTES_MAX: usize = 3000 - HEADER_BYTES;
const RANK_MAX: u8 = 32;
const RANKED_LENGTH_MAX: usize = 4;
/// The number of times that Redis tries to join two runs after a change. More tries would give other bytes.
const JOIN_STEPS: usize = 5;

/// A body in which all registers are empty.
pub(super) const EMPTY: &[u8] = &[0x7f, 0xff];

/// The outcome of [`raise`]. Only `Raised` changes the body.
pub(super) enum Outcome {
    Unchanged,
    Raised,
    NeedsDense,
}

#[derive(Clone, Copy)]
struct Run {
    rank: u8,
    length: usize,
}

/// The ranks of all registers.
pub(super) fn ranks(body: &[u8]) -> Result<Vec<u8>, Invalid> {
    let mut ranks = Vec::with_capacity(REGISTERS);
    each_run(body, |run| ranks.resize(ranks.len() + run.length, run.rank))?;
    Ok(ranks)
}

pub(super) fn histogram(body: &[u8]) -> Result<Histogram, Invalid> {
    let mut histogram = Histogram::default();
    each_run(body, |run| histogram.add(run.rank, run.length as u32))?;
    Ok(histogram)
}

#[inline]
fn each_run(body: &[u8], mut visit: impl FnMut(Run)) -> Result<(), Invalid> {
    let mut registers = 0;
    let mut at = 0;
    while at < body.len() {
        let (run, end) = run_at(body, at)
            .filter(|(run, _)| registers + run.length <= REGISTERS)
            .ok_or(Invalid::Corrupt)?;
        visit(run);
        registers += run.length;
        at = end;
    }
    if registers == REGISTERS { Ok(()) } else { Err(Invalid::Corrupt) }
}

/// The body with these ranks. Returns `None` if they need the dense form.
pub(super) fn encode(ranks: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    for equal in ranks.chunk_by(u8::eq) {
        let rank = *equal.first().filter(|rank| **rank <= RANK_MAX)?;
        for run in equal.chunks(if rank == 0 { REGISTERS } else { RANKED_LENGTH_MAX }) {
            add_run(&mut body, Run { rank, length: run.len() });
        }
    }
    (body.len() <= BODY_BYTES_MAX).then_some(body)
}

/// Raises one register to at least this rank.
pub(super) fn raise(body: &mut Vec<u8>, index: usize, rank: u8) -> Result<Outcome, Invalid> {
    if rank > RANK_MAX {
        return Ok(Outcome::NeedsDense);
    }
    let (mut previous, mut start, mut before) = (0, 0, index);
    let (run, end) = loop {
        let (run, end) = run_at(body, start).ok_or(Invalid::Corrupt)?;
        if before < run.length {
            break (run, end);
        }
        (previous, start, before) = (start, end, before - run.length);
    };
    if run.rank >= rank {
        return Ok(Outcome::Unchanged);
    }
    let mut parts = Vec::new();
    add_run(&mut parts, Run { length: before, ..run });
    add_run(&mut parts, Run { rank, length: 1 });
    add_run(&mut parts, Run { length: run.length - before - 1, ..run });
    let growth = parts.len().saturating_sub(end - start);
    if growth > 0 && body.len() + growth > BODY_BYTES_MAX {
        return Ok(Outcome::NeedsDense);
    }
    body.splice(start..end, parts);
    join_runs(body, previous);
    Ok(Outcome::Raised)
}

fn join_runs(body: &mut Vec<u8>, mut start: usize) {
    for _ in 0..JOIN_STEPS {
        let Some((run, middle)) = run_at(body, start) else { return };
        let Some((next, end)) = run_at(body, middle) else { return };
        let length = run.length + next.length;
        if run.rank > 0 && run.rank == next.rank && length <= RANKED_LENGTH_MAX {
            body.splice(start..end, [ranked_byte(Run { length, ..run })]);
        } else {
            start = middle;
        }
    }
}

/// The run at an offset, and the offset of the next run.
#[inline(always)]
fn run_at(body: &[u8], at: usize) -> Option<(Run, usize)> {
    let first = *body.get(at)?;
    let (rank, length, bytes) = match first {
        ..0x40 => (0, first.into(), 1),
        0x40..0x80 => (0, usize::from(first & 0x3f) << 8 | usize::from(*body.get(at + 1)?), 2),
        _ => ((first >> 2 & 31) + 1, usize::from(first & 3), 1),
    };
    Some((Run { rank, length: length + 1 }, at + bytes))
}

fn add_run(body: &mut Vec<u8>, run: Run) {
    match (run.rank, run.length) {
        (_, 0) => {}
        (0, length @ ..=64) => body.push(length as u8 - 1),
        (0, length) => body.extend((0x4000 | (length as u16 - 1)).to_be_bytes()),
        _ => body.push(ranked_byte(run)),
    }
}

fn ranked_byte(run: Run) -> u8 {
    0x80 | (run.rank - 1) << 2 | (run.length as u8 - 1)
}
