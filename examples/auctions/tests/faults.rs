//! Each auction closes once, even if the node that would have closed it dies.

use std::collections::BTreeSet;
use std::time::Duration;

use auctions::{Auction, Command};
use slipring::TestCluster;
use slipring::prelude::*;

const LOTS: u64 = 80;
const SECOND: Duration = Duration::from_secs(1);

/// Repeats a call that has met a failover.
async fn retry<T>(call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    for _ in 0..60 {
        match call().await {
            Err(error) if matches!(error.kind, ErrorKind::Unavailable | ErrorKind::OutcomeUnknown) => {
                tokio::time::sleep(SECOND).await;
            }
            result => return result,
        }
    }
    call().await
}

#[tokio::test(flavor = "multi_thread")]
async fn auctions_close_once_while_a_node_dies() -> Result<(), Box<dyn std::error::Error>> {
    // Each node dies in one round, so the leader does too.
    for victim in 0..3 {
        let cluster = TestCluster::start(3, |builder| builder.entity::<Auction>()).await?;
        let survivor = cluster.node((victim + 1) % 3);
        let auctions = survivor.entities::<Auction>().await?;
        let results = survivor.queue("results").await?;
        let mut expected = BTreeSet::new();
        for lot in 0..LOTS {
            let key = format!("lot-{lot}");
            retry(async || auctions.write(&key, Command::Open(5)).await).await??;
            retry(async || auctions.write(&key, Command::Bid("ada".into(), lot)).await).await??;
            expected.insert(Bytes::from(format!("{key} goes to ada for {lot}")));
        }

        cluster.kill(victim);

        let mut received = BTreeSet::new();
        while received.len() < expected.len() {
            let messages = retry(async || results.receive(128, 30 * SECOND, 60 * SECOND).await).await?;
            assert!(!messages.is_empty(), "only {} auctions have closed", received.len());
            received.extend(messages.into_iter().map(|message| message.body));
        }
        assert_eq!(received, expected);
        assert_eq!(retry(async || results.stats().await).await?.sent, LOTS);
    }
    Ok(())
}
