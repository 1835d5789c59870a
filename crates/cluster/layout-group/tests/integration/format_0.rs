//! Stores of format 0, which are in JSON.
//!
//! The files in `testdata` hold all records of two stores, as the last such release wrote them: one line each.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use redb::backends::InMemoryBackend;
use redb::{Database, TableDefinition};
use slipring_layout_group::{Courier, CourierError, LayoutGroup, Settings};
use slipring_model::{BucketPolicy, NodeId};
use slipring_ring::Command;

const FOUNDED: &str = include_str!("../../testdata/founded-in-json.txt");
const RECOVERED: &str = include_str!("../../testdata/recovered-in-json.txt");
const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("layout group entries");
const RECORDS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("layout group state");
const PATIENCE: Duration = Duration::from_secs(10);
const ME: (NodeId, u64) = (NodeId([1; 32]), 1);

struct NoNetwork;

impl Courier for NoNetwork {
    fn call(&self, _: NodeId, _: Bytes, _: Duration) -> BoxFuture<'static, Result<Bytes, CourierError>> {
        Box::pin(async { Err(CourierError::NotSent) })
    }
}

/// A JSON text as such a release stored it.
fn in_json(text: &str) -> Vec<u8> {
    [&[1], text.as_bytes()].concat()
}

/// A database with these records, but without those that begin with `without`.
fn store(records: &str, without: &str) -> Arc<Database> {
    let database = Database::builder().create_with_backend(InMemoryBackend::new()).expect("a database");
    let transaction = database.begin_write().expect("a transaction");
    for line in records.lines().filter(|line| without.is_empty() || !line.starts_with(without)) {
        let (table, rest) = line.split_once(' ').expect("a table");
        let (key, json) = rest.split_once(' ').expect("a key");
        let bytes = in_json(json);
        if table == "entry" {
            let index = key.parse::<u64>().expect("a place");
            transaction
                .open_table(ENTRIES)
                .expect("a table")
                .insert(index, bytes.as_slice())
                .expect("stored");
        } else {
            transaction.open_table(RECORDS).expect("a table").insert(key, bytes.as_slice()).expect("stored");
        }
    }
    transaction.commit().expect("committed");
    Arc::new(database)
}

async fn resume(database: &Arc<Database>) -> LayoutGroup {
    let group = LayoutGroup::resume(Arc::clone(database), Settings::default(), ME, Arc::new(NoNetwork)).await;
    group.expect("it resumes")
}

fn create(name: &str) -> Command {
    Command::CreateBucket { name: name.parse().expect("a name"), policy: BucketPolicy::durable() }
}

#[tokio::test]
async fn stores_in_json_are_resumed() {
    for (records, epoch) in [(FOUNDED, 3), (RECOVERED, (1 << 20) + 5)] {
        let database = store(records, "");
        assert_eq!(LayoutGroup::has_state(&database), Ok(true));
        let group = resume(&database).await;
        assert_eq!(group.layout().borrow().as_ref().map(|layout| layout.epoch()), Some(epoch));
        group.propose(create("later"), PATIENCE).await.expect("it leads");
        group.shutdown().await;
        let remains = LayoutGroup::remains(&database).expect("it can be read").expect("it has a layout");
        assert_eq!((remains.layout.epoch(), remains.voters), (epoch + 1, BTreeSet::from([ME.0])));
    }
}

#[test]
fn logs_in_json_give_the_same_layout() {
    let remains = |without| LayoutGroup::remains(&store(FOUNDED, without)).expect("it can be read");
    let (stored, applied) = (remains("").expect("a layout"), remains("record document").expect("a layout"));
    assert_eq!(stored.layout, applied.layout);
    assert_eq!((stored.last, stored.voters), (applied.last, applied.voters));
}
