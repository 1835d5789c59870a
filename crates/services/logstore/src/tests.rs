//! The service on a shard in memory, against a plain list of entries.

use std::collections::BTreeMap;

use crate::tlog::{Frontier, Hash, bundle, leaf_hash, tree};
use bytes::Bytes;
use fastrand::Rng;
use slipring_model::{Error, ErrorKind, Position};
use slipring_service::Context;
use slipring_service::keyspace::{Header, Keyspace, Source};

use crate::{Answer, Call, Era, NoteChange, Query, Reply, Request};

#[derive(Clone, Default)]
struct Shard {
    headers: BTreeMap<Bytes, Header>,
    revision: u64,
}

impl Source for Shard {
    fn read(&self, _: &Bytes) -> Result<Option<Bytes>, Error> {
        Ok(None)
    }

    fn header(&self, name: &Bytes, _: u64) -> Result<Option<Header>, Error> {
        Ok(self.headers.get(name).cloned())
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    fn keys(&self, _: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        Ok((Vec::new(), None))
    }

    fn check_time(&self) -> Result<(), Error> {
        Ok(())
    }
}

impl Shard {
    fn run(&mut self, request: Request) -> Result<Reply, Error> {
        let context = Context { now_ms: 1, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let keys = Keyspace::new(self, context, false);
        let reply = crate::service::reply(&Call { fresh_id: self.revision, request }, &keys)?;
        for change in keys.finish().changes {
            self.headers.insert(change.name, change.header.unwrap());
            self.revision += 1;
        }
        Ok(reply)
    }

    fn append(&mut self, entries: &[Vec<u8>], note: Option<NoteChange>) -> Reply {
        self.run(Request::Append { log: "log".to_owned(), bundle: packed(entries), note }).unwrap()
    }

    fn ask(&mut self, query: Query) -> Answer {
        self.run(Request::Read("log".to_owned(), query)).unwrap().answer
    }
}

fn packed(entries: &[Vec<u8>]) -> Bytes {
    let mut bytes = Vec::new();
    entries.iter().for_each(|entry| bundle::push(&mut bytes, entry).unwrap());
    bytes.into()
}

fn root_of(entries: &[Vec<u8>]) -> Hash {
    let mut tree = Frontier::default();
    entries.iter().for_each(|entry| tree.push(leaf_hash(entry), |_, _| ()));
    tree.root()
}

fn check_reads(shard: &mut Shard, model: &[Vec<u8>], rng: &mut Rng) {
    let size = rng.usize(1..=model.len());
    let (index, expected) = (rng.usize(..size), root_of(&model[..size]));
    let (at, within) = (index as u64, Some(size as u64));
    let Answer::Tree { root, proof, .. } = shard.ask(Query::Inclusion { index: at, size: within }) else {
        panic!()
    };
    assert_eq!(root, expected);
    assert_eq!(tree::root_from_inclusion(leaf_hash(&model[index]), (at, size as u64), &proof), Some(root));
    let Answer::Tree { proof, .. } = shard.ask(Query::Consistency { old: at, size: within }) else {
        panic!()
    };
    assert!(tree::is_consistent((at, root_of(&model[..index])), (size as u64, root), &proof));
    let end = size.min(index + 300);
    assert_eq!(
        shard.ask(Query::Entries { from: at, count: (end - index) as u64 }),
        Answer::Bytes(packed(&model[index..end]))
    );
    let hashes: Vec<u8> =
        model[index / 256 * 256..=index].iter().flat_map(|entry| leaf_hash(entry)).collect();
    assert_eq!(
        shard.ask(Query::Tile { level: 0, index: at / 256, width: (at % 256 + 1) as u16 }),
        Answer::Bytes(hashes.into())
    );
}

#[test]
fn random_appends_give_the_entries_and_proofs_of_a_list() {
    for seed in 0..8 {
        let (mut shard, mut model, mut rng) = (Shard::default(), Vec::new(), Rng::with_seed(seed));
        for _ in 0..25 {
            let count = if rng.bool() { 1 } else { rng.usize(1..300) };
            let mut entry = || vec![rng.u8(..); if rng.u8(..) == 0 { 40_000 } else { rng.usize(..20) }];
            let entries: Vec<Vec<u8>> = (0..count).map(|_| entry()).collect();
            let Reply { answer: Answer::Appended(before), era, .. } = shard.append(&entries, None) else {
                panic!()
            };
            assert_eq!(
                (before.tree().unwrap().root(), era),
                (root_of(&model), Some(Era::default())),
                "seed {seed}"
            );
            model.extend(entries);
            check_reads(&mut shard, &model, &mut rng);
        }
    }
}

#[test]
fn reads_beyond_the_end_tell_the_size() {
    let mut shard = Shard::default();
    assert_eq!((shard.ask(Query::Head), shard.revision), (Answer::NoLog, 0));
    shard.append(&vec![vec![1]; 3], None);
    for query in [
        Query::Entries { from: 3, count: u64::MAX },
        Query::Tile { level: 0, index: 0, width: 4 },
        Query::Tile { level: 255, index: u64::MAX, width: 1 },
        Query::Inclusion { index: 3, size: None },
        Query::Inclusion { index: 0, size: Some(4) },
        Query::Consistency { old: 4, size: None },
    ] {
        assert_eq!(shard.ask(query), Answer::TooShort(3), "{query:?}");
    }
}

#[test]
fn skipped_revision_begins_one_new_era() {
    let mut shard = Shard::default();
    let first = shard.append(&[vec![1]], None).era.unwrap();
    shard.revision += 1;
    let [renewing, next] = [(); 2].map(|()| shard.run(Request::Read("log".to_owned(), Query::Head)).unwrap());
    assert!(renewing.is_renewed && !next.is_renewed && renewing.era == next.era);
    assert!(next.era.is_some_and(|era| era.id != first.id && era.number == 1));
    assert!(matches!(next.answer, Answer::Tree { size: 1, .. }));
}

#[test]
fn outdated_note_prevents_its_append() {
    let mut shard = Shard::default();
    let note = || Some(NoteChange { name: "mark".to_owned(), before: Bytes::new(), after: "1".into() });
    assert!(matches!(shard.append(&[vec![1]], note()).answer, Answer::Appended(_)));
    assert_eq!(shard.append(&[vec![1]], note()).answer, Answer::Outdated);
    assert_eq!(shard.run(Request::List).unwrap().answer, Answer::Logs(vec![("log".to_owned(), 1)]));
}

#[test]
fn later_format_is_not_taken_for_damage() {
    let mut shard = Shard::default();
    shard.append(&[vec![1]], None);
    for (value, kind) in [(&[2, 0][..], ErrorKind::Unavailable), (&[1], ErrorKind::Corrupt)] {
        shard.headers.get_mut(&b"head/log"[..]).unwrap().value = Bytes::copy_from_slice(value);
        assert_eq!(shard.run(Request::List).unwrap_err().kind, kind);
    }
}
