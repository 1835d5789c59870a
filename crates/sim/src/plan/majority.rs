//! Plans in which the layout group loses its majority for good.

use super::draw::Draw;
use super::{Fault, Plan};

/// One seed in this many may lose the majority.
const SEEDS_PER_LOSS: u64 = 10;
/// The most copies a bucket may have.
const COPIES_MAX: usize = 7;
/// Numbers of the buckets that ask for majorities.
const MAJORITIES: [u32; 3] = [0, 2, 4];

/// Loses most voters for good, in a few seeds. In most of these, nodes join before that, and buckets get so many copies that
/// one copy of each write is left.
pub(super) fn lose(plan: &mut Plan, draw: Draw) {
    let Draw { hosts: founders, storm_ms, .. } = draw;
    let mut rng = draw.rng(0x006d_616a_6f72_6974);
    // Another loss or damage could hit the last copy, and a recovery cannot wait for hours.
    let is_blocked = |fault: &Fault| {
        matches!(
            fault,
            Fault::LoseDirectory { .. }
                | Fault::RollBack { .. }
                | Fault::FlipBits { .. }
                | Fault::Sleep { .. }
        )
    };
    if rng.u64(..SEEDS_PER_LOSS) > 0 || plan.has(is_blocked) {
        return;
    }
    if rng.u8(..4) > 0 {
        let hosts = plan.hosts(founders);
        // Two of four nodes are lost, and three of six or more: with an even number writes ask for one more copy.
        let wanted = hosts.next_multiple_of(2);
        for host in hosts..wanted {
            plan.add(rng.u64(..500), Fault::Join { host });
        }
        for bucket in MAJORITIES {
            let replicas = wanted.min(COPIES_MAX) as u8;
            plan.add(rng.u64(200..1_500), Fault::Respread { bucket, replicas });
        }
    }
    let back_ms = rng.bool().then(|| rng.u64(..5_000));
    plan.add(rng.u64(storm_ms / 2..storm_ms), Fault::LoseMajority { back_ms });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_lose_a_majority_or_a_directory_but_not_both() {
        let plans = (0..200).map(|seed| {
            let mut plan = Plan::draw(seed, 3, 8_000);
            lose(&mut plan, Draw { seed, hosts: 3, storm_ms: 8_000 });
            plan
        });
        let is_losing = |plan: &Plan| plan.has(|fault| matches!(fault, Fault::LoseMajority { .. }));
        let losing: Vec<Plan> = plans.filter(is_losing).collect();
        assert!((5..40).contains(&losing.len()), "{} of 200", losing.len());
        let loses_directory = |plan: &Plan| plan.has(|fault| matches!(fault, Fault::LoseDirectory { .. }));
        assert!(!losing.iter().any(loses_directory));
    }
}
