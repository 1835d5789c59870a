//! The catalog against a plain model.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_erasure::{Code, Content, Hash};
use slipring_model::{Error, NodeId, Position};
use slipring_service::keyspace::{Keyspace, Source};
use slipring_service::{Context, Service};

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
        CATALOG.execute_on_demand(&Call(request), &self.keys).expect("no failure")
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
