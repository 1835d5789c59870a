//! Groups beside each other, over restarts and snapshots.

use bytes::Bytes;
use futures::future::BoxFuture;

use super::*;
use crate::engine::courier::CourierError;
use crate::engine::members::Members;
use crate::engine::sample::{Network, PATIENCE, database, node, plain, until};

const GROUPS: [&str; 2] = ["one", "two"];

fn members(numbers: std::ops::RangeInclusive<u64>) -> Members {
    Members {
        nodes: numbers.clone().map(|number| (number, node(number))).collect(),
        voters: numbers.collect(),
    }
}

#[tokio::test(start_paused = true)]
async fn groups_share_nodes_and_databases_but_no_state() {
    let network = Network::default();
    let courier = || Arc::new(network.clone());
    let databases = [database(), database(), database()];
    for name in GROUPS {
        let mut shown = Vec::new();
        for (number, database) in (1..).zip(&databases) {
            let (group, lines) = network.start(database, name, number, courier()).await;
            if number == 1 {
                group.found((node(1), 1), vec![format!("{name} begins")]).await.expect("it founds");
            }
            shown.push((group, lines));
        }
        let (founder, lines) = &shown[0];
        // More than the log keeps, so that the other two begin with a snapshot.
        for nth in 0..300 {
            founder
                .propose(plain(&format!("{name} {nth}")), PATIENCE)
                .await
                .expect("no fault")
                .expect("no refusal");
        }
        while let Err(error) = founder.change_members(&members(1..=3)).await {
            assert!(error.0.contains("caught up"), "{error}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let (follower, _) = &shown[1];
        until("a leader is known", || follower.leader() == Some(node(1))).await;
        follower.propose(plain("forwarded"), PATIENCE).await.expect("no fault").expect("no refusal");
        let lines = lines.lock().clone();
        assert_eq!((lines.len(), lines[0].clone()), (302, format!("{name} begins")));
        for (_, others) in &shown {
            until("all members have all notes", || *others.lock() == lines).await;
        }
    }
    for name in GROUPS {
        let stopped = network.remove(name, 2).expect("it runs");
        stopped.shutdown().await;
        let (_, lines) = network.start(&databases[1], name, 2, courier()).await;
        let lines = lines.lock();
        assert_eq!((lines.len(), lines[301].as_str()), (302, "forwarded"), "the log is applied again");
        assert!(lines[..301].iter().all(|line| line.starts_with(name)));
    }
}

/// Counts the calls to each node.
struct Counted(Network, Mutex<BTreeMap<NodeId, usize>>);

impl Courier for Counted {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CourierError>> {
        *self.1.lock().entry(to).or_default() += 1;
        self.0.call(to, request, deadline)
    }
}

#[tokio::test(start_paused = true)]
async fn members_without_a_vote_get_few_heartbeats_and_all_news() {
    let network = Network::default();
    let courier = Arc::new(Counted(network.clone(), Mutex::default()));
    let (leader, _) = network.start(&database(), "one", 1, Arc::clone(&courier) as Arc<dyn Courier>).await;
    leader.found((node(1), 1), vec![]).await.expect("it founds");
    let mut lines = Vec::new();
    for number in 2..=4 {
        lines.push(network.start(&database(), "one", number, Arc::new(network.clone())).await.1);
    }
    let wanted = Members { voters: (1..=3).collect(), ..members(1..=4) };
    while leader.change_members(&wanted).await.is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    courier.1.lock().clear();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let calls = courier.1.lock().clone();
    assert!(calls[&node(2)] >= 90 && calls[&node(3)] >= 90, "voters: {calls:?}");
    assert!((9..=12).contains(&calls[&node(4)]), "no voter: {calls:?}");
    leader.propose(plain("news"), PATIENCE).await.expect("no fault").expect("no refusal");
    tokio::time::sleep(Duration::from_millis(150)).await;
    assert!(lines.iter().all(|lines| *lines.lock() == ["news"]), "{lines:?}");
}
