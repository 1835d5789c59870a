//! The votes of one cluster, without any node.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Member, Members, Response, Step};
use bytes::Bytes;
use slipring_model::{Actor, Dot, Timestamp, record_name};
use slipring_service::{Cell, Cells, Change, Context, Footprint, Service};

use super::*;

const SEAT: Seat = Seat { federation: 7, member: Member(1) };

/// The values of a bucket, by the names of their records.
#[derive(Default)]
struct Bucket {
    values: BTreeMap<Bytes, Change>,
    progress: Progress,
}

impl Bucket {
    fn with_members(count: u32) -> Self {
        let mut bucket = Self::default();
        bucket.save(0, Members::founding((1..=count).map(Member).collect()));
        bucket
    }

    fn guessing(&mut self, page: u64, request: Request) -> Answer {
        let call = Call { page, request };
        let Footprint::Keys(keys) = ACCEPTOR.footprint(&call) else { panic!("a footprint of keys") };
        let (dot, stamp) = (Dot { actor: Actor::default(), counter: 1 }, Timestamp(1));
        let (before, gate) = (self.values.clone(), Bytes::from(record_name::of_key(&GATE).to_vec()));
        let cell = |name: &Bytes| {
            before.get(name).map(|put| Cell::default().changed(put, dot, stamp)).unwrap_or_default()
        };
        let names = keys.iter().map(|key| Bytes::from(record_name::of_key(key).to_vec()));
        let (own, others) = (cell(&gate), names.map(|name| (name.clone(), cell(&name))).collect());
        let mut cells = Cells::new(&own, 0).with_others(&others);
        let context = Context { now_ms: 0, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let reply = ACCEPTOR.execute(&context, call, &mut cells);
        self.values.extend(cells.take_changes_of_others());
        self.values.extend(cells.into_change().map(|change| (gate, change)));
        self.progress = reply.progress;
        reply.answer
    }

    fn call(&mut self, request: Request) -> Answer {
        self.guessing(self.progress.pages, request)
    }

    fn save(&mut self, life: u32, members: Members) {
        let terms = Terms { seat: Some(SEAT), life, members };
        assert_eq!(
            self.call(Request::Save { version: self.progress.version, state: "{}".into(), terms }),
            Answer::Done
        );
    }

    fn ask(&mut self, name: &str, step: Step<Claim>) -> Response<Claim> {
        let Answer::Responses(mut responses) = self.call(Request::Ask(SEAT, vec![question(name, step)]))
        else {
            panic!("responses")
        };
        responses.remove(0)
    }

    fn record(&mut self, name: &'static str) -> Record {
        let Answer::Records(mut records) = self.call(Request::Inspect(vec![name.into()])) else {
            panic!("records")
        };
        records.remove(0)
    }
}

fn question(name: &str, step: Step<Claim>) -> Ask {
    (name.to_owned().into(), crate::Request { epoch: 0, step })
}

fn claim(number: u8) -> Claim {
    Claim { request: [number; 16], cluster: [0; 16], node: [0; 32], at_ms: 0, value: vec![number].into() }
}

#[test]
fn second_question_of_a_batch_sees_the_first_vote() {
    let asks = [1, 2].map(|number| question("ada", Step::VoteFast(claim(number))));
    let refused = Response::Refused { promised: None, rival: Some(claim(1)) };
    let answer = Bucket::with_members(3).call(Request::Ask(SEAT, asks.into()));
    assert_eq!(answer, Answer::Responses(vec![Response::Granted(None), refused]));
}

#[test]
fn other_seats_versions_and_epochs_get_no_vote() {
    let (mut bucket, members) = (Bucket::with_members(1), Members::alone(Member(1), 0));
    let vote = vec![question("ada", Step::VoteFast(claim(1)))];
    assert_eq!(bucket.call(Request::Ask(Seat { federation: 8, ..SEAT }, vote)), Answer::Outdated);
    let terms = Terms { seat: None, life: 0, members: members.clone() };
    assert_eq!(bucket.call(Request::Save { version: 0, state: Bytes::new(), terms }), Answer::Outdated);
    bucket.save(0, members.changing_to(BTreeSet::from([Member(1), Member(2)])).expect("a change"));
    assert_eq!(bucket.ask("ada", Step::VoteFast(claim(1))), Response::Stale { epoch: 1 });
}

#[test]
fn new_life_keeps_decisions_until_they_win_or_lose() {
    let mut bucket = Bucket::with_members(1);
    for name in ["kept", "lost"] {
        assert_eq!(bucket.ask(name, Step::VoteFast(claim(1))), Response::Decided(claim(1)));
    }
    bucket.save(1, Members::founding((1..=3).map(Member).collect()));
    assert_eq!((bucket.progress.first_page, bucket.progress.stored), (1, 0));
    assert_eq!(bucket.record("kept").unsubmitted(), Some(&claim(1)));
    bucket.ask("kept", Step::Learn(claim(1)));
    bucket.ask("lost", Step::Learn(claim(2)));
    assert_eq!((bucket.record("kept").former, bucket.record("lost").lost()), (None, Some(&claim(1))));
    assert_eq!((bucket.progress.stored, bucket.progress.lost), (2, 1));
    bucket.call(Request::Overrule(SEAT, "kept".into(), claim(3)));
    assert_eq!((bucket.record("kept").decided(), bucket.progress.lost), (Some(&claim(3)), 2));
}

#[test]
fn log_has_each_voted_name_once_in_spite_of_wrong_guesses() {
    for seed in 0..20 {
        let (mut rng, mut bucket, mut model) =
            (fastrand::Rng::with_seed(seed), Bucket::with_members(3), Vec::new());
        for _ in 0..200 {
            let name = format!("{:0width$}", rng.u8(..50), width = [1, 1_000, 4_000][rng.usize(..3)]);
            let step = [Step::Read, Step::VoteFast(claim(rng.u8(..2))), Step::Learn(claim(0))]
                [rng.usize(..3)]
            .clone();
            let is_vote = step != Step::Read;
            let page = bucket.progress.pages + u64::from(rng.u8(..20) > 0);
            let is_answered =
                bucket.guessing(page, Request::Ask(SEAT, vec![question(&name, step)])) != Answer::WrongPage;
            if is_answered && is_vote && !model.contains(&name) {
                model.push(name);
            }
        }
        bucket.call(Request::Seal);
        let pages = (0..bucket.progress.pages).map(|page| bucket.call(Request::Pages(page..page + 1)));
        let names =
            pages.flat_map(|page| if let Answer::Pages(pages) = page { pages.concat() } else { Vec::new() });
        assert_eq!(names.collect::<Vec<_>>(), model, "seed {seed}");
    }
}

#[test]
fn call_has_a_binary_form_and_no_json() {
    let call = Call { page: 3, request: Request::Seal };
    let bytes = postcard::to_vec(&call).expect("plain data");
    assert!(matches!(postcard::from_bytes(&bytes), Ok(Call { page: 3, request: Request::Seal })));
    assert!(serde_json::from_str::<Call>(r#"[3, "Seal"]"#).is_err());
}
