//! Placements that spare the homes of shards.

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use super::*;

const PARTITIONS: u16 = 32;

fn request(roles: &[(u8, u32)]) -> Request {
    let node = |(byte, (zone, weight)): (u8, &(u8, u32))| (NodeId([byte; 32]), (zone.to_string(), *weight));
    Request { partitions: PARTITIONS, replicas: 3, zones: 3, nodes: (1..).zip(roles).map(node).collect() }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(64) })]

    #[test]
    fn sparing_homes_costs_no_zone_and_no_fair_share(
        roles in vec((0_u8..4, 50_u32..300), 4..9),
        homes in btree_set(0..usize::from(PARTITIONS), 1..5),
    ) {
        let before = solve(&request(&roles[..3]), &Placement::new()).unwrap();
        let grown = request(&roles);
        let plain = solve(&grown, &before).unwrap();
        let sparing = solve_with_homes(&grown, &before, &homes).unwrap();

        let zones: BTreeSet<_> = grown.nodes.values().map(|(zone, _)| zone).collect();
        for nodes in &sparing {
            prop_assert_eq!(BTreeSet::from_iter(nodes).len(), 3);
            let own: BTreeSet<_> = nodes.iter().map(|node| &grown.nodes[node].0).collect();
            prop_assert_eq!(own.len(), zones.len().min(3));
        }
        for node in grown.nodes.keys() {
            let copies = |placement: &Placement| placement.iter().filter(|nodes| nodes.contains(node)).count();
            prop_assert!(copies(&plain).abs_diff(copies(&sparing)) <= 1, "shares differ only by their rounding");
        }
    }
}
