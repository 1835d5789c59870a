//! Faults of the network that the first draw does not have: doubled frames, strangers, and hosts at other addresses.

use super::draw::Draw;
use super::{Fault, Plan};

/// One seed in this many has hosts that are relocated.
const SEEDS_PER_RELOCATION: u64 = 5;

/// Doubles frames on some ways, in one of three seeds.
pub(super) fn double_frames(plan: &mut Plan, draw: Draw) {
    let Draw { hosts, storm_ms, .. } = draw;
    let mut rng = draw.rng(0x0064_6f75_626c_6500);
    if rng.u8(..3) > 0 {
        return;
    }
    for _ in 0..rng.usize(1..4) {
        let from = rng.usize(..hosts);
        let to = (from + rng.usize(1..hosts)) % hosts;
        let fault = Fault::Double { from, to, percent: rng.u8(5..60), for_ms: rng.u64(500..4_000) };
        plan.add(rng.u64(..storm_ms), fault);
    }
}

/// Sends strangers to some hosts, in one of three seeds.
pub(super) fn send_strangers(plan: &mut Plan, draw: Draw) {
    let mut rng = draw.rng(0x0069_6e76_6974_6500);
    if rng.u8(..3) > 0 {
        return;
    }
    for _ in 0..rng.usize(1..4) {
        let fault = Fault::Strangers { host: rng.usize(..draw.hosts), for_ms: rng.u64(500..4_000) };
        plan.add(rng.u64(..draw.storm_ms), fault);
    }
}

/// Relocates all hosts or one of them, in a few seeds.
pub(super) fn relocate(plan: &mut Plan, draw: Draw) {
    let mut rng = draw.rng(0x0070_6c61_6365);
    if rng.u64(..SEEDS_PER_RELOCATION) > 0 {
        return;
    }
    let (host, down_ms) = (rng.usize(..draw.hosts), rng.u64(50..2_000));
    let fault = match rng.bool() {
        true => Fault::RelocateAll { down_ms },
        false => Fault::Relocate { host, down_ms },
    };
    plan.add(rng.u64(..draw.storm_ms), fault);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_seeds_relocate_all_hosts_and_some_one_host() {
        let drawn = |seed| {
            let mut plan = Plan::default();
            relocate(&mut plan, Draw { seed, hosts: 3, storm_ms: 8_000 });
            plan.faults
        };
        let count =
            |is_it: fn(&Fault) -> bool| (0..200).flat_map(drawn).filter(|(_, fault)| is_it(fault)).count();
        let all = count(|fault| matches!(fault, Fault::RelocateAll { .. }));
        let one = count(|fault| matches!(fault, Fault::Relocate { host: 0..3, .. }));
        assert!(all > 5 && one > 5 && all + one < 100, "{all} and {one} of 200");
    }
}
