//! Faults that strike one host at a time, so that each partition keeps a healthy majority.

use super::draw::Draw;
use super::{Fault, Plan};

/// One seed in this many has a wrong clock.
const SEEDS_PER_SKEW: u64 = 4;

/// One outage after another, until the storm ends.
pub(super) fn take_turns(plan: &mut Plan, draw: Draw) {
    let Draw { hosts, storm_ms, .. } = draw;
    let mut rng = draw.rng(0x006d_696e_6f72);
    if draw.seed % SEEDS_PER_SKEW == SEEDS_PER_SKEW - 1 {
        plan.add(0, Fault::Skew { host: rng.usize(..hosts), by_ms: rng.i64(-400..400) });
    }
    let mut at_ms = rng.u64(200..800);
    while at_ms < storm_ms {
        let host = rng.usize(..hosts);
        let other = (host + rng.usize(1..hosts)) % hosts;
        let (from, to) = if rng.bool() { (host, other) } else { (other, host) };
        let for_ms = rng.u64(200..3_500);
        let fault = match rng.u8(..12) {
            0..4 => Fault::Kill { host, down_ms: for_ms, loses_power: rng.bool() },
            4..6 => Fault::Pause { host, for_ms },
            6..8 => Fault::Isolate { host, for_ms },
            8 => Fault::Cut { from, to, for_ms },
            9 => Fault::Flap { from, to, every_ms: rng.u64(20..200), for_ms },
            10 => Fault::Lose { from, to, percent: rng.u8(5..60), for_ms },
            _ => Fault::Reset { a: from, b: to },
        };
        plan.add(at_ms, fault);
        // The next outage may begin before the host has caught up.
        at_ms += for_ms + rng.u64(200..1_200);
    }
}
