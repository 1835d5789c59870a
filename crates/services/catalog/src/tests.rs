//! The catalog against a plain model.

use std::collections::{BTreeMap, BTreeSet};

use crate::erasure::{Code, Content, Hash};
use bytes::Bytes;
use slipring_model::{Error, NodeId, Position};
use slipring_service::Context;
use slipring_service::keyspace::{Keyspace, Source};

use crate::*;

struct Empty;

impl Source for Empty {
    fn read(&self, _: &Bytes) -> Result<Option<Bytes>, Error> {
        Ok(None)
    }

    fn keys(&self, _: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        Ok((Vec::new(), None))
    }

    fn check_time(&self) -> Result<(), Error> {
        Ok(())
    }
}

struct Bench {
    keys: Keyspace<'static>,
    ids: u64,
}

const NODE: NodeId = NodeId([1; 32]);

impl Bench {
    fn new() -> Self {
        let context = Context { now_ms: 1, random: 0, default_ttl_ms: None, keeps_siblings: false };
        Self { keys: Keyspace::new(&Empty, context, false), ids: 0 }
    }

    fn run(&self, request: Request) -> Answer {
        crate::service::answer(&Call(request), &self.keys).expect("no failure")
    }

    fn id(&mut self) -> Id {
        self.ids += 1;
        Id(u128::from(self.ids.wrapping_mul(0x9e37_79b9_7f4a_7c15)).to_le_bytes())
    }

    fn write(&mut self, extents: u32) -> Written {
        let stream = self.id();
        for index in 0..extents {
            let (extent, planned) = (ExtentId { stream, index }, vec![shard(0)]);
            assert_eq!(
                self.run(Request::Reserve { extent, planned: planned.clone(), by: (NODE, 1) }),
                Answer::Done
            );
            assert_eq!(
                self.run(Request::Switch { extent, planned, coding: coding(0) }),
                Answer::Unnamed(vec![])
            );
        }
        Written { stream, extents: vec![coding(0).content; extents as usize] }
    }

    fn put(&self, name: &Bytes, written: Written, condition: Condition) -> Answer {
        let (id, attributes) = (written.stream, Attributes::default());
        self.run(Request::Put {
            name: name.clone(),
            id,
            body: Body::Streams(vec![written]),
            attributes,
            condition,
        })
    }

    fn store(&mut self, name: &'static str) -> Id {
        let written = self.write(1);
        let stream = written.stream;
        self.put(&name.into(), written, Condition::None);
        stream
    }

    fn delete(&self, name: &'static str) {
        self.run(Request::Delete { name: name.into(), condition: Condition::None });
    }

    /// The name and the stream of each blob in a snapshot.
    fn read_snapshot(&self, snapshot: Id, limit: u32) -> Vec<(Bytes, Id)> {
        let mut found = Vec::new();
        let mut cursor = Some(Bytes::new());
        while let Some(from) = cursor {
            let Answer::Blobs(page, next) = self.run(Request::ListAt { snapshot, from, limit }) else {
                panic!("no list")
            };
            for (name, _) in page {
                let Answer::Blob(Some((_, body))) = self.run(Request::GetAt { snapshot, name: name.clone() })
                else {
                    panic!("no blob")
                };
                found.push((name, body.streams()[0]));
            }
            cursor = next;
        }
        found
    }

    /// Empties the trash. Returns the streams that still have extents.
    fn collect(&self) -> BTreeSet<Id> {
        while let Answer::State { trashed_ms: Some(_), .. } = self.run(Request::Poll) {
            self.run(Request::Collect { before_ms: u64::MAX });
        }
        let Answer::Extents(all) = self.run(Request::Extents { from: ExtentId::default(), limit: u32::MAX })
        else {
            panic!("no extents")
        };
        all.into_iter().map(|(id, _)| id.stream).collect()
    }

    /// Returns the streams of the blob, if the upload ends with one.
    fn upload(&mut self, name: &Bytes, random: &mut fastrand::Rng) -> Option<Vec<Id>> {
        let (upload, attributes, mut parts) = (self.id(), Attributes::default, BTreeMap::new());
        self.run(Request::BeginUpload { id: upload, name: name.clone(), attributes: attributes() });
        for _ in 0..if random.u8(..20) == 0 { 400 } else { 4 } {
            let (number, written) = (random.u32(1..200), self.write(1));
            let stream = written.stream;
            let part =
                Request::PutPart { upload, name: name.clone(), number, written, attributes: attributes() };
            let Answer::Info(Some(info)) = self.run(part) else { panic!("no part") };
            parts.insert(number, (info.attributes.etag, stream));
        }
        parts.retain(|_, _| random.bool());
        let complete = |parts| Request::Complete {
            upload,
            name: name.clone(),
            parts,
            attributes: attributes(),
            condition: Condition::None,
        };
        assert_eq!(self.run(complete(vec![(200, String::new())])), Answer::Refused(Refusal::Part(200)));
        let (abort, is_kept) = (Request::Abort { upload, name: name.clone() }, random.bool());
        let complete = complete(parts.iter().map(|(number, part)| (*number, part.0.clone())).collect());
        let [first, second] = if is_kept { [complete, abort] } else { [abort, complete] };
        assert!(!matches!(self.run(first), Answer::Refused(_)));
        assert_eq!(self.run(second), Answer::Refused(Refusal::NoUpload));
        is_kept.then(|| parts.into_values().map(|part| part.1).collect())
    }
}

fn shard(tag: u64) -> ShardId {
    ShardId { node: NODE, tag }
}

fn coding(tag: u64) -> Coding {
    let (content, shards) =
        (Content::of(b"extent").expect("bytes"), vec![Shard { id: shard(tag), is_damaged: false }]);
    Coding { content, code: Code::for_nodes(1), parity: Hash::default(), shards }
}

#[test]
fn extents_stay_exactly_while_a_blob_has_them() {
    for seed in 0..20 {
        let (mut random, mut bench) = (fastrand::Rng::with_seed(seed), Bench::new());
        let mut model = BTreeMap::<Bytes, Vec<Id>>::new();
        for _ in 0..60 {
            let name = Bytes::from(format!("{}/{}", "a".repeat(50), random.u8(..12)));
            match random.u8(..5) {
                0 => {
                    let deleted =
                        bench.run(Request::Delete { name: name.clone(), condition: Condition::None });
                    assert_eq!(deleted != Answer::Info(None), model.remove(&name).is_some());
                }
                1 => model.extend(bench.upload(&name, &mut random).map(|streams| (name, streams))),
                2 => {
                    let written = bench.write(if random.u8(..10) == 0 { 300 } else { 2 });
                    assert_eq!(bench.run(Request::Abandon { stream: written.stream }), Answer::Done);
                    assert_eq!(
                        bench.put(&name, written, Condition::None),
                        Answer::Refused(Refusal::Abandoned)
                    );
                }
                kind => {
                    let (written, is_refused) = (bench.write(1), kind == 3 && model.contains_key(&name));
                    let (stream, condition) =
                        (written.stream, if kind == 3 { Condition::Absent } else { Condition::None });
                    assert_eq!(
                        bench.put(&name, written, condition) == Answer::Refused(Refusal::Condition),
                        is_refused
                    );
                    assert_eq!(bench.run(Request::Abandon { stream }) == Answer::Done, is_refused);
                    model.extend((!is_refused).then(|| (name, vec![stream])));
                }
            }
        }
        assert_eq!(bench.collect(), model.values().flatten().copied().collect(), "seed {seed}");
        let (mut listed, mut from) = (Vec::new(), Some(Bytes::new()));
        while let Some(Answer::Blobs(page, next)) =
            from.map(|from| bench.run(Request::List { prefix: "a".into(), from, limit: 3 }))
        {
            listed.extend(page.into_iter().map(|(name, _)| name));
            from = next;
        }
        assert!(listed.iter().eq(model.keys()), "seed {seed}");
        let Answer::State { totals, streams, .. } = bench.run(Request::Poll) else { panic!("no state") };
        let bytes = 6 * model.values().flatten().count() as u64;
        assert_eq!(
            (totals.blobs, totals.bytes, streams.len()),
            (model.len() as u64, bytes, 0),
            "seed {seed}"
        );
    }
}

#[test]
fn later_plan_defeats_the_switch_of_an_earlier_one() {
    let mut bench = Bench::new();
    let extent = ExtentId { stream: bench.write(1).stream, index: 0 };
    let plan = |present, tag| {
        bench.run(Request::Plan { extent, present: vec![shard(present)], planned: vec![shard(tag)] })
    };
    let switch = |tag| bench.run(Request::Switch { extent, planned: vec![shard(tag)], coding: coding(tag) });
    assert_eq!([plan(0, 1), plan(0, 2)], [Answer::Done, Answer::Done]);
    assert_eq!(switch(1), Answer::Refused(Refusal::Outdated));
    assert_eq!(switch(2), Answer::Unnamed(vec![(extent, shard(0))]));
    assert_eq!(plan(0, 3), Answer::Refused(Refusal::Outdated));
    let mark = |tag| bench.run(Request::Mark { extent, shard: shard(tag) }) == Answer::Done;
    assert_eq!([mark(0), mark(2), mark(2)], [false, true, false]);
}

#[test]
fn closed_bucket_takes_no_blob_for_its_time() {
    let (mut bench, name) = (Bench::new(), Bytes::from("name"));
    let written = bench.write(1);
    assert_eq!(bench.run(Request::Close { for_ms: 10 }), Answer::Done);
    assert_eq!(bench.put(&name, written.clone(), Condition::None), Answer::Refused(Refusal::Closed));
    bench.keys.context.now_ms += 10;
    assert!(matches!(bench.put(&name, written, Condition::None), Answer::Info(Some(_))));
    assert_eq!(bench.run(Request::Close { for_ms: 10 }), Answer::Refused(Refusal::NotEmpty));
}

#[test]
fn client_cannot_send_a_request_as_json() {
    assert!(serde_json::from_str::<Call>("\"Poll\"").is_err());
}

#[test]
fn expiry_tests_the_present_blob_against_the_present_rules() {
    let mut bench = Bench::new();
    let name = Bytes::from("tmp/a");
    let first = bench.write(1);
    let second = bench.write(1);
    let upload = bench.id();
    let tags = Tags::from([("old".to_owned(), String::new())]);
    let rules = Lifecycle(vec![
        LifecycleRule { tags: tags.clone(), expiry: Some(Expiry::AfterDays(1)), ..LifecycleRule::default() },
        LifecycleRule { prefix: "tmp/".to_owned(), upload_days: Some(2), ..LifecycleRule::default() },
    ]);
    let configure = |value| bench.run(Request::Configure([(Lifecycle::SETTING.to_owned(), value)].into()));
    let tag = || bench.run(Request::Tag { name: name.clone(), tags: tags.clone(), bytes_max: 100 });
    let expire = |now_ms| bench.run(Request::Expire { name: name.clone(), now_ms });
    let kept = Answer::Refused(Refusal::Condition);

    configure(rules.encode());
    bench.put(&name, first, Condition::None);
    tag();
    assert_eq!(expire(2 * DAY_MS - 1), kept, "an age ends at midnight");
    bench.put(&name, second, Condition::None);
    assert_eq!(expire(2 * DAY_MS), kept, "the new blob has no tag");
    tag();
    configure(Bytes::new());
    assert_eq!(expire(2 * DAY_MS), kept, "the rule is gone");
    configure(rules.encode());
    assert!(matches!(expire(2 * DAY_MS), Answer::Info(Some(_))));
    assert_eq!(bench.run(Request::Get { name: name.clone() }), Answer::Blob(None));

    bench.run(Request::BeginUpload { id: upload, name, attributes: Attributes::default() });
    assert_eq!(bench.run(Request::ExpireUpload { upload, now_ms: 3 * DAY_MS - 1 }), kept);
    assert_eq!(bench.run(Request::ExpireUpload { upload, now_ms: 3 * DAY_MS }), Answer::Done);
    assert_eq!(bench.run(Request::Uploads { from: Id::default(), limit: 1 }), Answer::Uploads(Vec::new()));
}

#[test]
fn snapshots_keep_their_blobs_until_they_end() {
    for seed in 0..30 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut bench = Bench::new();
        let mut current = BTreeMap::<Bytes, Id>::new();
        let mut snapshots = BTreeMap::new();
        for _ in 0..80 {
            let name = Bytes::from(random.u8(..14).to_string());
            match random.u8(..10) {
                0 if snapshots.len() < 4 => {
                    let snapshot = bench.id();
                    assert_eq!(bench.run(Request::BeginSnapshot { snapshot, for_ms: 10 }), Answer::Done);
                    snapshots.insert(snapshot, current.clone());
                }
                1 => {
                    let Some((snapshot, _)) = snapshots.pop_first() else { continue };
                    bench.run(Request::EndSnapshot { snapshot });
                    assert_eq!(
                        bench.run(Request::GetAt { snapshot, name }),
                        Answer::Refused(Refusal::NoSnapshot)
                    );
                }
                2..=4 => {
                    current.remove(&name);
                    bench.run(Request::Delete { name, condition: Condition::None });
                }
                5 => _ = bench.run(Request::Tag { name, tags: Tags::new(), bytes_max: 100 }),
                6 if current.contains_key(&name) => {
                    let rejected = bench.run(Request::Delete { name, condition: Condition::Absent });
                    assert_eq!(rejected, Answer::Refused(Refusal::Condition));
                }
                _ => {
                    let written = bench.write(1);
                    current.insert(name.clone(), written.stream);
                    bench.put(&name, written, Condition::None);
                }
            }
            let needed = snapshots.values().chain([&current]).flat_map(BTreeMap::values).copied().collect();
            assert_eq!(bench.collect(), needed, "seed {seed}");
            for (snapshot, expected) in &snapshots {
                let found = bench.read_snapshot(*snapshot, random.u32(1..6));
                assert_eq!(found, Vec::from_iter(expected.clone()), "seed {seed}");
            }
        }
    }
}

#[test]
fn snapshots_are_limited_and_end_with_their_lease() {
    let mut bench = Bench::new();
    let stream = bench.store("name");
    let snapshot = Id([0; 16]);
    for number in 0..=SNAPSHOTS_MAX {
        let begun = bench.run(Request::BeginSnapshot { snapshot: Id([number as u8; 16]), for_ms: 10 });
        assert_eq!(begun == Answer::Done, number < SNAPSHOTS_MAX);
    }
    bench.delete("name");
    bench.run(Request::RenewSnapshot { snapshot, for_ms: 20 });
    bench.keys.context.now_ms += 10;
    assert_eq!(bench.collect(), [stream].into());
    bench.keys.context.now_ms += 10;
    assert_eq!(bench.collect(), [].into());
    assert_eq!(
        bench.run(Request::RenewSnapshot { snapshot, for_ms: 20 }),
        Answer::Refused(Refusal::NoSnapshot)
    );
}

#[test]
fn collector_spares_only_pinned_blobs_and_only_during_their_lease() {
    let mut bench = Bench::new();
    let [released, pinned, plain] = ["a", "b", "c"].map(|name| {
        let stream = bench.store(name);
        bench.delete(name);
        stream
    });
    let holder = bench.id();
    let mut collect_after = |sequence, streams| {
        bench.run(Request::Pin { holder, sequence, streams, for_ms: 25 });
        bench.keys.context.now_ms += 10;
        let Answer::Unnamed(shards) = bench.run(Request::Collect { before_ms: bench.keys.context.now_ms })
        else {
            panic!("no shards")
        };
        shards.into_iter().map(|(extent, _)| extent.stream).collect::<Vec<_>>()
    };
    assert_eq!(collect_after(1, vec![released, pinned]), [plain]);
    assert_eq!(collect_after(4, vec![pinned]), [released]);
    assert_eq!(collect_after(2, vec![]), [], "a late request changes nothing");
    assert_eq!(collect_after(3, vec![pinned]), [pinned], "the lease has ended");
}

#[test]
fn journal_has_exactly_the_changes_while_it_is_open() {
    let mut bench = Bench::new();
    let events = |bench: &Bench| match bench.run(Request::Events { after: 0, limit: u32::MAX }) {
        Answer::Events { events, .. } => events,
        other => panic!("{other:?}"),
    };
    bench.store("name");
    bench.run(Request::OpenJournal { reader: 7 });
    bench.run(Request::CloseJournal { reader: 6 });
    bench.store("name");
    for condition in [Condition::Absent, Condition::None, Condition::None] {
        bench.run(Request::Delete { name: "name".into(), condition }.by(Actor::Lifecycle));
    }
    let found: Vec<_> =
        events(&bench).into_iter().map(|event| (event.revision, event.action, event.actor)).collect();
    assert_eq!(found, [(1, Action::Put, None), (2, Action::Delete, Some(Actor::Lifecycle))]);
    for _ in 0..journal::EVENTS_MAX {
        bench.store("flood");
    }
    assert_eq!(events(&bench)[0].revision, 3, "a full journal drops its oldest events");
    bench.run(Request::CloseJournal { reader: 7 });
    bench.store("unrecorded");
    bench.run(Request::TrimJournal { until: journal::EVENTS_MAX + 1 });
    assert_eq!(events(&bench).len(), 1);
    let reopened = Answer::Events { revision: journal::EVENTS_MAX + 3, events: Vec::new() };
    assert_eq!(bench.run(Request::OpenJournal { reader: 7 }), reopened);
}

#[test]
fn stored_form_of_codes_stays() {
    for (code, stored) in [(Code::for_nodes(6), [4, 2]), (Code::for_nodes(6).compact(), [4, 0x82])] {
        assert_eq!(postcard::to_vec(&code), Ok(stored.to_vec()));
        assert_eq!(postcard::from_bytes(&stored), Ok(code));
    }
}
