//! A large cluster does no more for a command than a small one, and its nodes share the work.

use slipring_sim::internals::growth::run;

#[test]
fn thirty_nodes_share_256_shards_without_more_messages() {
    let (small, large) = (run(9, 1).unwrap(), run(30, 4).unwrap());
    let (few, many) = (small.messages_per_command(), large.messages_per_command());
    println!("messages for a command: {few:.2} on 9 nodes with 64 shards, {many:.2} on 30 with 256");
    assert_eq!(large.leaders.iter().sum::<u64>(), 256);
    let shares = [
        ("messages", &large.messages),
        ("replicas", &large.replicas),
        ("leaders", &large.leaders),
        ("bytes", &large.bytes),
    ];
    let most = shares.map(|(name, counts)| {
        let most = *counts.iter().max().unwrap() as f64 * 30.0 / counts.iter().sum::<u64>() as f64;
        println!("{name}: at most {most:.2} times the mean, in {counts:?}");
        most
    });
    assert!(most.iter().all(|most| *most <= 1.3));
    assert!(many <= 1.15 * few);
}
