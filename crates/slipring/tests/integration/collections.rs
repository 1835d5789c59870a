//! The handles for collections, and the queries of a service on its cells, in quorum and in strong buckets.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring::prelude::*;
use slipring::service::{Cursor, Query};

/// Keeps a score for each player, and lists them by score.
struct Board;

static BOARD: Board = Board;

#[derive(Clone, Serialize, Deserialize)]
enum Request {
    Fill(u16),
    Top { after: Option<Cursor> },
    Rank(u16),
    DropLast,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Response {
    scores: Vec<u16>,
    next: Option<Cursor>,
    count: usize,
    rank: Option<usize>,
}

fn player(number: u16) -> Bytes {
    format!("player {number}").into()
}

impl Service for Board {
    type Request = Request;
    type Response = Response;

    const NAME: &'static str = "board";

    fn access(&self, request: &Request) -> Access {
        match request {
            Request::Fill(_) | Request::DropLast => Access::ReadModifyWrite,
            Request::Top { .. } | Request::Rank(_) => Access::Read,
        }
    }

    fn footprint(&self, request: &Request) -> Footprint {
        match request {
            Request::Fill(count) => Footprint::Subkeys((0..*count).map(player).collect()),
            _ => Footprint::Header,
        }
    }

    fn query(&self, request: &Request) -> Option<Query> {
        match request {
            Request::Fill(_) => None,
            Request::Top { after } => Some(Query::last(700).after(after.clone())),
            Request::Rank(number) => Some(Query::last(0).rank_of(player(*number))),
            Request::DropLast => Some(Query::first(1)),
        }
    }

    fn sort_key(&self, _: &[u8], score: &[u8]) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(score))
    }

    fn execute(&self, _: &Context, request: Request, cells: &mut Cells<'_>) -> Response {
        if let Request::Fill(count) = request {
            (0..count).for_each(|n| cells.put_at(player(n), n.to_be_bytes().to_vec(), None));
            return Response { scores: Vec::new(), next: None, count: 0, rank: None };
        }
        let found: Vec<_> = cells.found().collect();
        if matches!(request, Request::DropLast) {
            found.iter().for_each(|(subkey, _)| cells.remove_at(Bytes::clone(subkey)));
        }
        let rank = if matches!(request, Request::Rank(_)) { cells.rank() } else { None };
        let scores = found
            .iter()
            .filter_map(|(_, score)| Some(u16::from_be_bytes(*score.bytes.first_chunk()?)))
            .collect();
        Response { scores, next: cells.cursor(), count: cells.count(), rank }
    }
}

async fn start(folder: &tempfile::TempDir, preset: &str) -> (Node, Bucket) {
    let node = Node::builder(folder.path()).set("default_preset", preset).start().await.expect("it starts");
    let bucket = node.bucket("default").expect("every cluster has it");
    (node, bucket)
}

#[tokio::test(flavor = "multi_thread")]
async fn handles_work_alike_in_both_kinds_of_bucket() -> Result<(), Error> {
    for preset in ["durable", "strong"] {
        let folder = tempfile::tempdir().expect("a folder");
        let (node, bucket) = start(&folder, preset).await;
        let hash = bucket.hash("h");
        assert_eq!(
            (hash.set("a", "\r\n").await?, hash.set_all([("a", "\r\n"), ("b", "")]).await?),
            (true, 1)
        );
        assert_eq!(
            (hash.add("n", -2).await?, hash.remove("b").await?, hash.get("b").await?),
            (-2, true, None)
        );
        assert_eq!(hash.entries().await?, [("a".into(), "\r\n".into()), ("n".into(), "-2".into())]);

        let set = bucket.members("s");
        assert_eq!(set.insert_all((0..500).map(player)).await?, 500);
        assert_eq!(
            (set.remove(player(7)).await?, set.contains(player(7)).await?, set.len().await?),
            (true, false, 499)
        );
        let (mut seen, mut cursor) = (0, Some(0));
        while let Some(at) = cursor {
            let page = set.scan(at, 100).await?;
            (seen, cursor) = (seen + page.items.len(), page.next);
        }
        assert_eq!(seen, 499);

        let sorted = bucket.sorted_set("z");
        sorted.insert_all([("a", 0.1), ("b", 2.0), ("c", f64::INFINITY)]).await?;
        assert_eq!(
            (sorted.add("a", 1e300).await?, sorted.rank("a").await?, sorted.rank("x").await?),
            (1e300, Some(1), None)
        );
        assert_eq!(
            (sorted.by_score(2.0..1e300, 9).await?, sorted.count(2.0..).await?),
            (vec![("b".into(), 2.0)], 3)
        );
        assert_eq!((sorted.lowest(0..0).await?.len(), sorted.highest(1..u64::MAX).await?.len()), (0, 2));
        assert_eq!(sorted.pop_highest().await?, Some(("c".into(), f64::INFINITY)));

        let refused = [sorted.insert("a", f64::NAN).await, bucket.members("h").insert("a").await];
        assert_eq!(refused.map(|result| result.map_err(|error| error.kind)), [Err(ErrorKind::Invalid); 2]);
        assert!(bucket.delete("h").await? && hash.is_empty().await?);
        node.shutdown().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn list_waits_for_a_push_and_needs_a_strong_bucket() -> Result<(), Error> {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, bucket) = start(&folder, "strong").await;
    let list = bucket.list("l");
    assert_eq!(list.wait_front(Duration::ZERO).await?, None);
    let waiting = tokio::spawn({
        let list = list.clone();
        async move { list.wait_front(Duration::MAX).await }
    });
    list.push_back("first").await?;
    assert_eq!(waiting.await.expect("no panic")?, Some("first".into()));
    assert_eq!(
        [list.push_back("b").await?, list.push_front("a").await?, list.push_back("c").await?],
        [1, 2, 3]
    );
    list.set(1, "B").await?;
    list.truncate(2).await?;
    assert_eq!((list.range(0..9).await?, list.get(2).await?), (vec!["a".into(), "B".into()], None));
    list.truncate(0).await?;
    assert_eq!(list.pop_back().await?, None);
    let refusal = node.bucket("cache")?.list("l").len().await.expect_err("a cache has no lists");
    assert!(refusal.message.contains("--preset strong"), "{refusal}");
    node.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn service_counts_ranks_and_pages_backwards() -> Result<(), Error> {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::builder(folder.path()).service(&BOARD).start().await.expect("it starts");
    for (name, policy) in [("quorum", BucketPolicy::durable()), ("strong", BucketPolicy::strong())] {
        let bucket = node.create_bucket(name, BucketPolicy { service: "board".to_owned(), ..policy }).await?;
        let ask = async |request| bucket.call(&BOARD, "game", request).await;
        assert_eq!(ask(Request::Rank(0)).await?.count, 0);
        ask(Request::Fill(2_000)).await?;
        assert_eq!([ask(Request::DropLast).await?.scores, ask(Request::DropLast).await?.scores], [[0], [1]]);
        let ranked = ask(Request::Rank(1_990)).await?;
        assert_eq!((ranked.count, ranked.rank, ask(Request::Rank(1)).await?.rank), (1_998, Some(9), None));
        let mut page = ask(Request::Top { after: None }).await?;
        let mut scores = page.scores.clone();
        while page.next.is_some() {
            page = ask(Request::Top { after: page.next }).await?;
            scores.extend(&page.scores);
        }
        assert!(scores.into_iter().eq((2..2_000).rev()));
        let mut transaction = bucket.transaction();
        let dropped = transaction.add(&BOARD, "game".into(), Request::DropLast);
        let ranked = transaction.add(&BOARD, "game".into(), Request::Rank(1_990));
        transaction.run();
        assert_eq!(dropped.await?.scores, [2]);
        let ranked = ranked.await?;
        assert_eq!((ranked.count, ranked.rank), (1_997, Some(9)));
    }
    node.shutdown().await
}
