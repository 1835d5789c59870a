//! Faults for runs on a strong bucket: its leaders are struck, and one replica is damaged.

use super::draw::Draw;
use super::{COPIES_ENOUGH, Fault, Harm, Plan};
use crate::history::BucketKind;

/// Kills come twice: peers notice a broken connection at once, so requests outlive the election and are repeated.
const HARMS: [Harm; 9] = [
    Harm::Kill,
    Harm::Kill,
    Harm::PowerLoss,
    Harm::Stop,
    Harm::Pause,
    Harm::Isolate,
    Harm::Freeze,
    Harm::Deafen,
    Harm::Mute,
];

/// Lets every change of copies concern the strong bucket.
pub(super) fn aim_copies(plan: &mut Plan) {
    for (_, fault) in &mut plan.faults {
        if let Fault::Respread { bucket, .. } = fault {
            *bucket = BucketKind::Fsync.id().0;
        }
    }
}

/// Strikes some leaders.
pub(super) fn harm_leaders(plan: &mut Plan, draw: Draw) {
    let mut rng = draw.rng(0x6c65_6164_6572);
    for _ in 0..rng.usize(..4) {
        let harm = rng.choice(HARMS).unwrap_or(Harm::Kill);
        let fault = Fault::OnLeader { shard: rng.u8(..4), harm, for_ms: rng.u64(50..2_500) };
        plan.add(rng.u64(..draw.storm_ms), fault);
    }
}

/// Damages the records, the log or the whole directory of one host, in one of three seeds.
///
/// Damage on half of the replicas may stop a shard for good. So these plans damage no second host, and keep three copies.
pub(super) fn damage(plan: &mut Plan, draw: Draw) {
    use Fault::{Drain, FlipBits, Leave, LoseDirectory, LoseMajority, Respread, RollBack};
    let mut rng = draw.rng(0x6461_6d61_6765);
    let has_losses = plan.has(|fault| {
        matches!(fault, FlipBits { .. } | LoseDirectory { .. } | LoseMajority { .. } | RollBack { .. })
    });
    if rng.u8(..3) > 0 || has_losses {
        return;
    }
    let mut spare_hosts = 0..draw.hosts.saturating_sub(COPIES_ENOUGH.into());
    plan.faults.retain(|(_, fault)| match fault {
        Drain { .. } | Leave { .. } => spare_hosts.next().is_some(),
        Respread { replicas, .. } => *replicas >= COPIES_ENOUGH,
        _ => true,
    });
    let host = rng.usize(..draw.hosts);
    if rng.u8(..5) == 0 {
        return plan.add(rng.u64(..draw.storm_ms), LoseDirectory { host, down_ms: rng.u64(50..1_000) });
    }
    for _ in 0..rng.usize(1..3) {
        let fault = match rng.u8(..4) {
            0 => Fault::DamageTable { host },
            1 => Fault::DamageLog { host },
            _ => FlipBits { host, bits: rng.u8(1..20) },
        };
        plan.add(rng.u64(..draw.storm_ms), fault);
    }
}

/// In some seeds each: a disk hangs, Redis clients send transactions, all syncs take time.
pub(super) fn vary(plan: &mut Plan, draw: Draw) {
    let mut rng = draw.rng(0x7661_7279);
    if rng.u8(..6) == 0 {
        let fault = Fault::HangDisk { host: rng.usize(..draw.hosts), for_ms: rng.u64(500..4_000) };
        plan.add(rng.u64(..draw.storm_ms), fault);
    }
    if rng.u8(..4) == 0 {
        plan.add(0, Fault::Transact);
    }
    // If syncs take no time, a fault hardly ever meets an entry that is stored and not synced.
    if rng.bool() {
        for host in 0..draw.hosts {
            plan.add(0, Fault::SlowDisk { host, by_ms: rng.u64(2..30), for_ms: draw.storm_ms });
        }
    }
}

/// In some seeds each: all syncs take up to a second, one link is cut in both directions.
pub(super) fn degrade(plan: &mut Plan, draw: Draw) {
    let mut rng = draw.rng(0x0064_6567_7261_6465);
    if rng.u8(..8) == 0 {
        let at_ms = rng.u64(..draw.storm_ms);
        for host in 0..draw.hosts {
            plan.add(
                at_ms,
                Fault::SlowDisk { host, by_ms: rng.u64(300..=1_000), for_ms: rng.u64(2_000..5_000) },
            );
        }
    }
    if rng.u8(..8) == 0 {
        let at_ms = rng.u64(..draw.storm_ms);
        let one = rng.usize(..draw.hosts);
        let other = (one + 1) % draw.hosts;
        for (from, to) in [(one, other), (other, one)] {
            plan.add(at_ms, Fault::Cut { from, to, for_ms: 5_000 });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn plans_damage_one_host_at_most() {
        let damaged = |seed| -> BTreeSet<usize> {
            let host = |(_, fault)| match fault {
                Fault::DamageTable { host }
                | Fault::DamageLog { host }
                | Fault::FlipBits { host, .. }
                | Fault::LoseDirectory { host, .. }
                | Fault::RollBack { host, .. } => Some(host),
                _ => None,
            };
            Plan::draw_strong(seed, 3, 8_000).faults.into_iter().filter_map(host).collect()
        };
        let counts: Vec<usize> = (0..300).map(|seed| damaged(seed).len()).collect();
        assert_eq!(counts.iter().max(), Some(&1));
        assert!((60..150).contains(&counts.iter().sum::<usize>()));
    }
}
