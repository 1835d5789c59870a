//! Upkeep against writers that never rest, on a real bucket.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, BucketPolicy, Room};
use slipring_replica::{Bucket, Committed, Fetching};
use slipring_service::keyspace::{Header, Home, Keyspace, ShardRecord};
use slipring_service::{Context, Kind};
use slipring_storage::MemoryEngine;
use slipring_types::{Client, Effects, Handler};

use super::*;

const ALL: RangeInclusive<Position> = Position(0)..=Position(u64::MAX);

/// The proposals of a leader, without a log. Each takes a millisecond.
struct LeaderId {
    bucket: Bucket,
    upkeep: Upkeep,
    revision: u64,
    bytes: i64,
    now_ms: u64,
}

impl LeaderId {
    fn new() -> Self {
        let name = "jobs".parse().expect("a name");
        let bucket =
            Bucket::open(BucketId(0), name, BucketPolicy::strong(), Arc::new(MemoryEngine::new()), 4);
        Self {
            bucket: bucket.expect("a bucket"),
            upkeep: Upkeep::default(),
            revision: 0,
            bytes: 0,
            now_ms: 0,
        }
    }

    /// Runs a request. Returns the number of proposals for which it has waited.
    fn write(&mut self, request: impl Fn(&Keyspace<'_>) -> Result<(), Error>) -> usize {
        for waited in 0..100 {
            self.now_ms += 1;
            let context =
                Context { now_ms: self.now_ms, random: 0, default_ttl_ms: None, keeps_siblings: false };
            let mut workspace = slipring_replica::Workspace::default();
            let mut proposal = Proposal::new(self.bucket.shard(), self.revision, context, &mut workspace);
            proposal.allow_changes(Room::Ample);
            proposal.allow_detaching();
            self.upkeep
                .run(self.bucket.shard(), &ALL, &mut proposal, self.now_ms)
                .expect("the records are sound");
            let is_held = self.upkeep.holds_writes();
            if !is_held {
                let mut outcome = proposal.run_on_demand(ALL, false, &|| Ok(()), &request).expect("it runs");
                proposal.take(&mut outcome).expect("there is room");
            }
            let proposed = proposal.finish();
            self.upkeep.note(&proposed);
            self.upkeep.plan_sweeps(&proposed.cleared);
            let committed =
                Committed { changes: &proposed.changes, fetching: &Fetching::default(), notes: &[] };
            self.bucket.shard().apply(self.bucket.table(Position(0)), committed).expect("it is applied");
            self.revision = proposed.revision;
            self.bytes += proposed.growth;
            if !is_held {
                return waited;
            }
        }
        panic!("the write starves");
    }

    fn rest(&mut self) {
        for _ in 0..40 {
            self.write(|_| Ok(()));
        }
    }
}

fn key(number: u64) -> Bytes {
    number.to_string().into()
}

fn create(keys: &Keyspace<'_>, number: u64, pages: u64, ttl_ms: Option<u64>) -> Result<(), Error> {
    for page in 1..=pages {
        keys.put_page(&key(number), page, Some(Bytes::from_static(b"page")))?;
    }
    let expires_at = ttl_ms.map(|ttl_ms| keys.context.now_ms + ttl_ms);
    keys.put(&key(number), Header { kind: Kind::Hash, value: "root".into(), expires_at, written_at_ms: 0 })
}

#[test]
fn garbage_stays_bounded_for_any_shape_of_keys() {
    // Each round writes more than one proposal can remove.
    const ROUND_RECORDS: u64 = 6000;
    for (pages, ttl_ms) in [(0, Some(1)), (1, Some(1)), (1, None), (2999, Some(1)), (2999, None)] {
        let mut leader = LeaderId::new();
        let count = ROUND_RECORDS / (pages + 1);
        let mut round_bytes = None;
        for round in 0..12 {
            leader.write(|keys| {
                for number in round * count..(round + 1) * count {
                    create(keys, number + count, pages, ttl_ms)?;
                    if ttl_ms.is_none() {
                        keys.remove(&key(number))?;
                    }
                }
                Ok(())
            });
            let limit = 3 * *round_bytes.get_or_insert(leader.bytes);
            assert!(leader.bytes <= limit, "round {round} with {pages} pages and the TTL {ttl_ms:?}");
        }
        leader.write(|keys| {
            (12 * count..13 * count).try_for_each(|number| keys.remove(&key(number)).map(drop))
        });
        leader.rest();
        assert_eq!(leader.bytes, 0, "{pages} pages and the TTL {ttl_ms:?}");
    }
}

#[test]
fn sweep_of_a_huge_key_holds_no_small_write_and_spares_its_new_pages() {
    let mut leader = LeaderId::new();
    leader.write(|keys| create(keys, 0, 20_000, None));
    for pages in (1..=10).rev() {
        let waited = leader.write(|keys| keys.remove(&key(0)).and_then(|_| create(keys, 0, pages, None)));
        assert_eq!(waited, 0);
    }
    leader.rest();
    leader.write(|keys| keys.page(&key(0), 1).map(drop));
    let records = leader.bucket.shard().shard_page(ALL).expect("a page").records;
    assert_eq!(records.len(), 3, "a header, an anchor and a page");
}

#[test]
fn gc_scan_removes_the_garbage_of_an_earlier_leader() {
    let mut leader = LeaderId::new();
    leader.write(|keys| (0..3000).try_for_each(|number| create(keys, number, 2, None)));
    leader.write(|keys| (0..3000).try_for_each(|number| keys.remove(&key(number)).map(drop)));
    leader.upkeep = Upkeep::default();
    leader.upkeep.begin_gc_scan(Position(u64::MAX / 2));
    leader.rest();
    assert_eq!((leader.bytes, leader.upkeep.gc_scan), (0, None));
}

impl LeaderId {
    /// Runs a command in which `*N` stands for N elements, each a third of a page in size.
    fn command(&mut self, text: &str) {
        let expand = |word: &str| match word.strip_prefix('*') {
            Some(count) => vec![Bytes::from_static(&[7; 300]); count.parse().expect("a count")],
            None => vec![Bytes::from(word.to_owned())],
        };
        let words: Vec<Bytes> = text.split(' ').flat_map(expand).collect();
        let handler = Handler::named(text.split(' ').next().expect("a name")).expect("a command");
        self.write(|keys| {
            handler.run(keys, &words, &Client::default(), &mut Effects::default(), &mut Vec::new())
        });
    }

    /// The number of stored pages that the list `jobs` does not have. It must have all its own, and the totals must be right.
    fn leaked_pages(&self) -> usize {
        let mut records = BTreeMap::new();
        let mut next = Some(Position(0));
        while let Some(from) = next {
            let page = self.bucket.shard().shard_page(from..=*ALL.end()).expect("it is readable");
            records.extend(page.records);
            next = page.next;
        }
        let bytes: usize = records.iter().map(|(name, record)| name.len() + record.len()).sum();
        assert_eq!(bytes as i64, self.bytes);
        let mut take = |name: &[u8]| {
            let record = records.remove(name)?;
            Some(record.slice_ref(ShardRecord::decode(&record)?.value))
        };
        let header = take(b"jobs").expect("the list exists");
        let (home, roots) = Home::split(Kind::List, &header);
        take(&home.as_ref().expect("the list has an object").object).expect("the object has an anchor");
        let page = &mut |number| Ok(take(&Home::page_name(home.as_ref(), b"jobs", number)));
        assert_eq!(slipring_types::has_all_pages(roots, page), Ok(true));
        records.len()
    }
}

#[test]
fn trim_changes_few_records_and_upkeep_frees_the_rest() {
    let mut leader = LeaderId::new();
    leader.command("rpush jobs *9000");
    for trim in ["ltrim jobs 4000 -1", "ltrim jobs 10 20"] {
        let before = leader.revision;
        leader.command(trim);
        assert!(leader.revision - before < 100, "{} changes", leader.revision - before);
        assert!(leader.leaked_pages() > 1000);
        leader.rest();
        assert_eq!((leader.leaked_pages(), leader.upkeep.is_idle()), (0, true));
    }
}

#[test]
fn gc_scan_finds_what_is_left_of_a_trim() {
    let mut leader = LeaderId::new();
    leader.command("rpush jobs *9000");
    leader.command("ltrim jobs -5 -1");
    leader.write(|_| Ok(()));
    leader.upkeep = Upkeep::default();
    leader.rest();
    assert!(leader.leaked_pages() > 1000);
    // The comparison with the followers starts a GC scan at each page of records in turn.
    let mut next = Some(Position(0));
    while let Some(from) = next {
        next = leader.bucket.shard().brief_page(from..=*ALL.end()).expect("it is readable").next;
        leader.upkeep.begin_gc_scan(from);
        leader.rest();
    }
    assert_eq!(leader.leaked_pages(), 0);
}

#[test]
fn detached_node_of_a_deleted_key_frees_no_page_of_its_successor() {
    let mut leader = LeaderId::new();
    leader.command("rpush jobs *9000");
    leader.command("ltrim jobs -5 -1");
    let detached = std::mem::take(&mut leader.upkeep.detached);
    leader.command("del jobs");
    // No sweep removes the dead nodes.
    leader.upkeep = Upkeep::default();
    leader.command("rpush jobs *9000");
    assert!(!detached.is_empty());
    let dead = leader.leaked_pages();
    leader.upkeep.plan_freeing(detached.iter().cloned());
    leader.rest();
    assert_eq!(leader.leaked_pages(), dead);
}

#[test]
fn new_leader_finishes_the_sweep_of_a_deleted_key() {
    let mut leader = LeaderId::new();
    leader.command("rpush jobs *9000");
    leader.command("del jobs");
    leader.upkeep = Upkeep::of_new_leader(Position(0));
    leader.rest();
    assert_eq!(leader.bytes, 0);
}

/// Creates a hash with a lasting field, and with others that expire at a time.
fn add_fields(leader: &mut LeaderId, name: &str, count: usize, at_ms: u64) {
    let fields: Vec<_> = (0..count).map(|number| format!("field{number}")).collect();
    leader.command(&format!("hset {name} lasting value {} value", fields.join(" value ")));
    leader.command(&format!("hpexpireat {name} {at_ms} fields {count} {}", fields.join(" ")));
}

/// Whether a hash still stores a field with an expiry.
fn stores_expiring_field(leader: &mut LeaderId, name: &str) -> bool {
    let first_ms = std::cell::Cell::new(None);
    let key = Bytes::copy_from_slice(name.as_bytes());
    leader.write(|keys| slipring_types::first_field_expiry(keys, &key).map(|at_ms| first_ms.set(at_ms)));
    first_ms.get().is_some()
}

#[test]
fn fields_expire_without_a_command_on_their_hash() {
    for is_leader_new in [false, true] {
        let mut leader = LeaderId::new();
        add_fields(&mut leader, "large", 2_000, 5_000);
        add_fields(&mut leader, "source", 3, 5_000);
        add_fields(&mut leader, "later", 3, 9_000);
        leader.command("copy source copied");
        leader.command("rename source renamed");
        if is_leader_new {
            leader.upkeep = Upkeep::of_new_leader(Position(0));
        }
        leader.rest();
        assert_eq!(leader.upkeep.next_field_expiry_ms(), 5_000);
        leader.now_ms = 5_000;
        leader.rest();
        let stored =
            ["large", "copied", "renamed", "later"].map(|name| stores_expiring_field(&mut leader, name));
        assert_eq!(stored, [false, false, false, true]);
        assert_eq!(leader.upkeep.next_field_expiry_ms(), 9_000);
    }
}

#[test]
fn hashes_beyond_the_memory_of_the_leader_are_found_again() {
    let mut leader = LeaderId::new();
    for number in 0..200 {
        add_fields(&mut leader, &format!("hash{number}"), 1, 5_000 + number);
    }
    leader.now_ms = 6_000;
    leader.rest();
    assert!((0..200).all(|number| !stores_expiring_field(&mut leader, &format!("hash{number}"))));
    assert!(leader.upkeep.is_idle() && leader.upkeep.next_field_expiry_ms() == u64::MAX);
}

#[test]
fn fields_of_a_restored_bucket_expire_after_the_restore() {
    let mut leader = LeaderId::new();
    add_fields(&mut leader, "restored", 3, 5_000);
    leader.upkeep = Upkeep::of_new_leader(Position(0));
    leader.now_ms = 5_000;
    for is_being_filled in [true, false] {
        leader.upkeep.follow_fill(is_being_filled, Position(0));
        leader.rest();
        assert_eq!(stores_expiring_field(&mut leader, "restored"), is_being_filled);
    }
}
