//! Snapshots of the bucket, which read its pages and logs as a backup does.
//!
//! The rule: a snapshot is a transaction that reads all lists.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use slipring_formats::rdb::Value;
use slipring_model::{Error, ErrorKind, Position, record_name};
use slipring_node::{Internals, Node};
use slipring_snapshot::{Feed, Marks, ShardedBucket, Shards, Snapshot, SnapshotStep};

use super::{Client, freight};
use crate::check::cycles::{End, Step};
use crate::guest::BUCKET;

type Lists = BTreeMap<String, Vec<Bytes>>;

/// The way from the thread of a snapshot to the simulated node. The two take turns, so the run stays deterministic.
struct Relay {
    questions: Sender<SnapshotStep>,
    answers: Receiver<Result<Bytes, Error>>,
}

impl Shards for Relay {
    fn ask(&mut self, _bucket: ShardedBucket, step: SnapshotStep) -> Result<Bytes, Error> {
        let answer = self.questions.send(step).ok().and_then(|()| self.answers.recv().ok());
        answer.unwrap_or_else(|| Err(Error::unavailable("the host has died")))
    }

    fn fetch_interval(&self) -> Duration {
        Duration::ZERO
    }
}

impl Client {
    pub(super) async fn take_snapshot(&mut self) -> Result<(), String> {
        let start = self.all.next();
        let freight = self.all.freight.stored();
        let lists = match lists_of(&self.guest.node).await {
            Ok(lists) => lists,
            Err(error) if matches!(error.kind, ErrorKind::Corrupt | ErrorKind::Internal) => {
                return Err(format!("a snapshot has failed with {error:?}"));
            }
            Err(_) => return Ok(()),
        };
        let numbers = |list: &Vec<Bytes>| {
            list.iter().filter_map(|element| str::from_utf8(element).ok()?.parse().ok()).collect()
        };
        let read = |key: String| {
            let elements = lists.get(&key).map_or_else(Vec::new, numbers);
            Step::Read(key, elements)
        };
        let index = self.begin(start, None, self.all.keys().into_iter().map(read).collect());
        let (transaction, end_ms) = &mut self.all.history.lock()[index];
        transaction.end = End::Done(self.all.next());
        *end_ms = self.guest.journal.now_ms();
        self.guest.journal.count("snapshots", 1);
        freight.iter().try_for_each(|prefix| {
            let named = lists.iter().filter(|(key, _)| key.starts_with(prefix));
            freight::check_whole(prefix, &Vec::from_iter(named.map(|(_, list)| list.len())))
        })
    }
}

async fn lists_of(node: &Node) -> Result<Lists, Error> {
    let bucket = ShardedBucket { id: BUCKET, shards: node.shard_count(BUCKET).unwrap_or(0) };
    let (questions, asked) = channel();
    let (answer, answers) = channel();
    let reader = std::thread::spawn(move || read_lists(Relay { questions, answers }, bucket));
    while let Ok(step) = asked.recv() {
        answer.send(Internals::of(node).snapshot_step(bucket, step).await).expect("the reader waits");
    }
    reader.join().expect("the reader does not panic")
}

fn read_lists(relay: Relay, bucket: ShardedBucket) -> Result<Lists, Error> {
    let mut snapshot = Snapshot::new(None);
    Feed::new(Box::new(relay), &[bucket], &Marks::new())?.fill(&mut snapshot, &mut |_| {})?;
    let view = snapshot.view();
    let mut lists = Lists::new();
    let mut next = Some(Position(0));
    while let Some(from) = next {
        let page = view.page(BUCKET, from)?;
        for header in
            page.records.iter().filter(|record| record_name::is_key(&record.name) && record.is_live(0))
        {
            for piece in view.pieces(BUCKET, header, 0, 0) {
                let piece = piece?;
                if let Value::List(elements) = piece.value {
                    lists.entry(piece.key.escape_ascii().to_string()).or_default().extend(elements);
                }
            }
        }
        next = page.next;
    }
    Ok(lists)
}
