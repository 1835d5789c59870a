//! Eviction on a real bucket, against a model that knows every use of every key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::bucket::Eviction;
use slipring_model::{BucketId, BucketPolicy, Bug, Error, Position, Room};
use slipring_replica::{Bucket, Committed, Fetching, Proposal};
use slipring_service::keyspace::{Header, Keyspace};
use slipring_service::{Context, Kind, QUEUE_MARK};
use slipring_storage::MemoryEngine;

use super::super::upkeep::Upkeep;
use super::evictor::{Evictor, Fill};
use crate::sizes::Share;

const ALL: RangeInclusive<Position> = Position(0)..=Position(u64::MAX);
const LATER_MS: u64 = 1_000_000;

/// The proposals of a leader, without a log. Each takes a millisecond.
struct LeaderId {
    bucket: Bucket,
    upkeep: Upkeep,
    evictor: Evictor,
    revision: u64,
    bytes: u64,
    max_bytes: u64,
    now_ms: u64,
    evicted: Vec<Bytes>,
}

impl LeaderId {
    fn new(policy: Eviction) -> Self {
        let name = "pages".parse().expect("a name");
        let bucket =
            Bucket::open(BucketId(0), name, BucketPolicy::strong(), Arc::new(MemoryEngine::new()), 4);
        Self {
            bucket: bucket.expect("a bucket"),
            upkeep: Upkeep::default(),
            evictor: Evictor::new(policy, ALL, 1),
            revision: 0,
            bytes: 0,
            max_bytes: 1 << 40,
            now_ms: 0,
            evicted: Vec::new(),
        }
    }

    /// Runs a request as soon as writes are not held.
    fn run(&mut self, request: impl Fn(&Keyspace<'_>) -> Result<(), Error>) -> Result<(), Error> {
        for _ in 0..100 {
            self.now_ms += 1;
            let context =
                Context { now_ms: self.now_ms, random: 0, default_ttl_ms: None, keeps_siblings: false };
            let mut workspace = slipring_replica::Workspace::default();
            let mut proposal = Proposal::new(self.bucket.shard(), self.revision, context, &mut workspace);
            proposal.allow_changes(Room::Ample);
            if self.upkeep.is_due() {
                self.upkeep
                    .run(self.bucket.shard(), &ALL, &mut proposal, self.now_ms)
                    .expect("the records are sound");
            }
            proposal.track_uses();
            let share = Share { part: self.max_bytes, ceiling: self.max_bytes.cast_signed() };
            let fill =
                Fill { bytes: self.bytes, applied_revision: self.revision, max_bytes: self.max_bytes, share };
            self.evictor.run(&mut proposal, &mut self.upkeep, fill).expect("the records are sound");
            let result = (!self.upkeep.holds_writes()).then(|| {
                let mut outcome = proposal.run_on_demand(ALL, false, &|| Ok(()), &request)?;
                proposal.take(&mut outcome).map(drop)
            });
            let proposed = proposal.finish();
            self.evictor.note(&proposed, &mut self.upkeep, self.now_ms);
            self.upkeep.note(&proposed);
            self.upkeep.plan_sweeps(&proposed.cleared);
            let committed =
                Committed { changes: &proposed.changes, fetching: &Fetching::default(), notes: &[] };
            self.bucket.shard().apply(self.bucket.table(Position(0)), committed).expect("it is applied");
            self.revision = proposed.revision;
            self.bytes = self.bytes.saturating_add_signed(proposed.growth);
            self.evicted.extend(proposed.evicted);
            if let Some(result) = result {
                return result;
            }
        }
        panic!("the request starves");
    }

    fn write(&mut self, request: impl Fn(&Keyspace<'_>) -> Result<(), Error>) {
        self.run(request).expect("the request is admitted");
    }

    fn shrink_to(&mut self, percent: u64) {
        self.max_bytes = self.bytes * percent / 100;
        for _ in 0..40 {
            self.write(|_| Ok(()));
        }
    }

    fn stored_keys(&self) -> BTreeSet<Bytes> {
        let mut all = BTreeSet::new();
        let mut next = Some(*ALL.start());
        while let Some(from) = next {
            let keys;
            (keys, next) = self.bucket.keys(from..=*ALL.end(), usize::MAX, 0).expect("the records are sound");
            all.extend(keys);
        }
        all
    }
}

fn key(number: u64) -> Bytes {
    format!("{number:06}").into()
}

fn set(keys: &Keyspace<'_>, key: &Bytes, value: &[u8], expires_at: Option<u64>) -> Result<(), Error> {
    keys.put(
        key,
        Header { kind: Kind::String, value: Bytes::copy_from_slice(value), expires_at, written_at_ms: 0 },
    )
}

#[derive(Default)]
struct History {
    used_ms: u64,
    written_ms: u64,
    uses: u64,
    expires_at: Option<u64>,
}

/// Writes 1,000 keys, of which half have a TTL, and then reads and writes them at random.
fn exercise(leader: &mut LeaderId) -> BTreeMap<Bytes, History> {
    let mut rng = fastrand::Rng::with_seed(7);
    let mut model = BTreeMap::<Bytes, History>::new();
    for step in 0..4_000 {
        let number = if step < 1_000 { step } else { rng.u64(..1_000).min(rng.u64(..1_000)) };
        let key = key(number);
        let history = model.entry(key.clone()).or_default();
        if step < 1_000 || rng.u8(..4) == 0 {
            let expires_at = number.is_multiple_of(2).then(|| LATER_MS + rng.u64(..LATER_MS));
            leader.write(|keys| set(keys, &key, &[0; 100], expires_at));
            history.written_ms = leader.now_ms;
            history.expires_at = expires_at;
        } else {
            leader.write(|keys| keys.get(&key).map(drop));
        }
        history.used_ms = leader.now_ms;
        history.uses += 1;
    }
    model
}

#[test]
fn each_policy_evicts_the_keys_that_the_model_ranks_low() {
    for policy in Eviction::ALL.iter().copied().filter(|policy| *policy != Eviction::Never) {
        let mut leader = LeaderId::new(policy);
        let model = exercise(&mut leader);
        leader.shrink_to(88);
        assert!((leader.max_bytes - 200..=leader.max_bytes).contains(&leader.bytes), "{policy:?}");
        let kept = model.keys().filter(|key| !leader.evicted.contains(key)).cloned();
        assert_eq!(leader.stored_keys(), kept.collect(), "{policy:?}");

        let may_go =
            |(_, history): &(&Bytes, &History)| history.expires_at.is_some() || !policy.is_volatile();
        let mut ranked: Vec<_> = model.iter().filter(may_go).collect();
        let (_, order) = policy.name().split_once('-').expect("two words");
        ranked.sort_by_key(|(_, history)| match order {
            "lfu" => (history.uses, history.used_ms),
            "lrm" => (0, history.written_ms),
            "ttl" => (0, history.expires_at.expect("it has a TTL")),
            _ => (0, history.used_ms),
        });
        let place =
            |key: &Bytes| ranked.iter().position(|(other, _)| *other == key).expect("the policy may take it");
        let in_lower_half = leader.evicted.iter().filter(|key| place(key) < ranked.len() / 2).count();
        let percent = 100 * in_lower_half / leader.evicted.len();
        let expected = if order == "random" { 25..=75 } else { 98..=100 };
        assert!(expected.contains(&percent), "{policy:?}: {percent} %");
    }
}

#[test]
fn new_leader_evicts_by_the_last_writes() {
    let mut leader = LeaderId::new(Eviction::AllkeysLru);
    for number in 0..500 {
        leader.write(|keys| set(keys, &key(number), &[0; 100], None));
    }
    leader.evictor = Evictor::new(Eviction::AllkeysLru, ALL, 1);
    leader.shrink_to(85);
    assert!(leader.evicted.len() >= 70 && leader.evicted.iter().all(|evicted| *evicted < key(300)));
}

#[test]
fn pages_that_wait_for_their_sweep_cost_no_other_key() {
    for (count, pages, expected) in [(100, 10, 5..=7), (10, 600, 1..=1)] {
        let mut leader = LeaderId::new(Eviction::AllkeysLru);
        for number in 0..count {
            leader.write(|keys| {
                for page in 1..=pages {
                    keys.put_page(&key(number), page, Some(Bytes::from_static(&[0; 300])))?;
                }
                keys.put(&key(number), Header { kind: Kind::List, value: "root".into(), ..Header::default() })
            });
        }
        leader.shrink_to(95);
        assert!(expected.contains(&leader.evicted.len()), "{pages} pages: {:?}", leader.evicted);
        assert!(leader.bytes <= leader.max_bytes, "{pages} pages");
    }
}

#[test]
fn eviction_keeps_pace_with_large_requests() {
    let mut leader = LeaderId::new(Eviction::AllkeysLru);
    for round in 0..8 {
        leader.write(|keys| {
            (round * 5_000..(round + 1) * 5_000).try_for_each(|number| set(keys, &key(number), b"v", None))
        });
        if round == 0 {
            leader.max_bytes = 2 * leader.bytes;
        }
        // The limit, and one request with longer revisions.
        assert!(leader.bytes <= leader.max_bytes * 16 / 10, "round {round}");
    }
}

#[test]
fn shard_without_evictable_keys_rejects_growth_until_a_deletion() {
    for policy in [Eviction::Never, Eviction::VolatileLru] {
        let mut leader = LeaderId::new(policy);
        leader.write(|keys| (0..300).try_for_each(|number| set(keys, &key(number), &[0; 100], None)));
        leader.shrink_to(90);
        let add = |keys: &Keyspace<'_>| set(keys, &key(999), b"v", None);
        assert!(leader.run(add).is_err_and(|error| error.is_over_limit()), "{policy:?}");
        leader.write(|keys| (0..50).try_for_each(|number| keys.remove(&key(number)).map(drop)));
        leader.write(add);
        assert_eq!((leader.stored_keys().len(), leader.evicted.len()), (251, 0), "{policy:?}");
    }
}

fn put_list(keys: &Keyspace<'_>, key: &Bytes, pages: u64) -> Result<(), Error> {
    for page in 1..=pages {
        keys.put_page(key, page, Some(Bytes::from_static(&[0; 300])))?;
    }
    keys.put(key, Header { kind: Kind::List, value: "root".into(), ..Header::default() })
}

#[test]
fn write_waits_for_the_sweep_that_makes_room_and_the_limit_holds() {
    let mut leader = LeaderId::new(Eviction::Never);
    leader.write(|keys| put_list(keys, &key(0), 10_000));
    leader.shrink_to(50);
    leader.write(|keys| keys.remove(&key(0)).map(drop));
    let value = vec![0; leader.max_bytes as usize / 10];
    let admitted =
        (1..20).take_while(|number| leader.run(|keys| set(keys, &key(*number), &value, None)).is_ok());
    assert_eq!(admitted.count(), 10);
}

#[test]
fn garbage_of_an_earlier_leader_costs_no_key() {
    let mut leader = LeaderId::new(Eviction::AllkeysLru);
    leader.write(|keys| (1..20_000).try_for_each(|number| set(keys, &key(number), b"v", None)));
    let live_bytes = leader.bytes;
    for number in 20_000..20_008 {
        leader.write(|keys| put_list(keys, &key(number), 500));
    }
    leader.write(|keys| (20_000..20_008).try_for_each(|number| keys.remove(&key(number)).map(drop)));
    leader.upkeep = Upkeep::of_new_leader(*ALL.start());
    leader.max_bytes = live_bytes;
    for _ in 0..20 {
        leader.upkeep.hurry_search();
        leader.write(|_| Ok(()));
    }
    assert_eq!((leader.evicted.len(), leader.bytes), (0, live_bytes));
}

#[test]
fn key_that_gets_a_ttl_in_a_full_shard_is_found() {
    let mut leader = LeaderId::new(Eviction::VolatileTtl);
    leader.write(|keys| (0..300).try_for_each(|number| set(keys, &key(number), &[0; 100], None)));
    leader.shrink_to(90);
    assert!(leader.evictor.is_stuck());
    leader.write(|keys| set(keys, &key(7), &[0; 100], Some(LATER_MS)));
    leader.write(|_| Ok(()));
    assert!(leader.evicted == [key(7)] && leader.evictor.is_stuck());
}

#[test]
fn request_above_the_whole_limit_evicts_nothing() {
    let mut leader = LeaderId::new(Eviction::AllkeysLru);
    leader.max_bytes = 10_000;
    leader.write(|keys| set(keys, &key(0), b"v", None));
    assert!(
        leader.run(|keys| set(keys, &key(1), &[0; 10_001], None)).is_err_and(|error| error.is_over_limit())
    );
    leader.write(|_| Ok(()));
    assert_eq!(leader.stored_keys(), BTreeSet::from([key(0)]));
}

#[test]
fn no_policy_takes_the_keys_of_services() {
    // A page under its key has the form of a queue's message.
    let _planted = Bug("PagesUnderKeys").plant();
    let queue = [QUEUE_MARK, &[0; 40]].concat();
    let own: [(Bytes, &[u8]); 3] =
        [("lock".into(), b"lock:17:ada"), ("queue".into(), &queue), ("slipring:unsent:{1}:a".into(), b"v")];
    for policy in [Eviction::AllkeysRandom, Eviction::VolatileTtl] {
        let mut leader = LeaderId::new(policy);
        leader.write(|keys| {
            keys.put_own_record("functions".into());
            set(keys, &key(0), b"lock: no token", Some(LATER_MS))?;
            keys.put_page(&"queue".into(), 1, Some("message".into()))?;
            own.iter().try_for_each(|(key, value)| set(keys, key, value, Some(LATER_MS)))
        });
        leader.shrink_to(1);
        assert_eq!(leader.evicted, [key(0)], "{policy:?}");
        leader.write(|keys| keys.own_record().map(|record| assert_eq!(record, "functions")));
    }
}
