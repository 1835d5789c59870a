//! A packed engine shows the same records as a plain one.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::codec::{BYTES_MAX, MEMBERS_MAX};
use super::*;
use crate::MemoryEngine;
use crate::faults::FaultyEngine;

const BUCKET: BucketId = BucketId(1);
const ALL: RangeInclusive<Position> = Position(0)..=Position(u64::MAX);

type Record = (Position, Vec<u8>, Option<Vec<u8>>);

fn at(name: &[u8]) -> RecordKey<'_> {
    RecordKey { bucket: BUCKET, position: Position::of(name), key: name }
}

fn member(header: &[u8], number: usize) -> Vec<u8> {
    record_name::of_cell(header, number.to_string().trim_start_matches('0').as_bytes())
}

fn write(engine: &dyn Engine, name: &[u8], record: Option<&[u8]>) {
    engine.apply(&[Write { at: at(name), record }]).expect("stored");
}

fn read(engine: &dyn Engine, at: RecordKey<'_>) -> Result<Option<Vec<u8>>, Error> {
    let mut answers = Vec::new();
    engine.read(at, &mut |record| answers.push(record.map(<[u8]>::to_vec)))?;
    assert_eq!(answers.len(), 1);
    Ok(answers.remove(0))
}

fn scan(
    engine: &dyn Engine,
    range: RangeInclusive<Position>,
    after: Option<(Position, &[u8])>,
    limit: usize,
) -> Vec<Record> {
    let mut records = Vec::new();
    let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
        records.push((position, name.to_vec(), record.map(<[u8]>::to_vec)));
        records.len() < limit
    };
    engine.scan(BUCKET, range, after, visit).expect("scanned");
    records
}

fn all(engine: &dyn Engine) -> Vec<Record> {
    scan(engine, ALL, None, usize::MAX)
}

/// Packs into an empty engine.
fn packing(engine: impl Engine) -> PackedEngine {
    let packed = PackedEngine::new(Arc::new(engine), BUCKET);
    packed.note_all_scanned();
    packed
}

/// Two keys whose cells have the same positions, and some others.
fn headers() -> Vec<Vec<u8>> {
    let mut seen = BTreeMap::new();
    let collision = (0..1 << 20).find_map(|number| {
        let key = format!("{{tag}}{number}").into_bytes();
        let other = seen.insert(pack_position(Position::of(&key)), key.clone())?;
        Some(vec![key, other])
    });
    let mut headers = collision.expect("a slot has few positions for packs");
    headers.extend([Vec::new(), record_name::of_key(b"a\xff\x00\x01\x01b").into_owned()]);
    headers
}

fn draw_record(rng: &mut Rng, headers: &[Vec<u8>], members: usize) -> Record {
    let header = rng.choice(headers).expect("there are keys");
    let name = if rng.u8(..5) == 0 { header.clone() } else { member(header, rng.usize(..members)) };
    let position = match rng.u8(..50) {
        0 if name != *header => pack_position(Position::of(&name)),
        _ => Position::of(&name),
    };
    let length = if rng.u8(..100) == 0 { rng.usize(..2 * BYTES_MAX) } else { rng.usize(..80) };
    (position, name, Some((0..length).map(|_| rng.u8(..2)).collect()))
}

fn read_cached(packed: &PackedEngine, cache: &mut PackCache, name: &[u8]) -> Option<Vec<u8>> {
    let (header, subkey) = record_name::split(name);
    cache.load(packed, at(header)).expect("read");
    let found = match cache.find(subkey) {
        PackLookup::Packed(cell) => Some(cell.to_vec()),
        PackLookup::Loose => read(packed.inner(), at(name)).expect("read"),
        PackLookup::Absent => None,
    };
    if found.is_none() && subkey.is_none() {
        cache.note_no_header();
    }
    found
}

#[test]
fn packed_engine_behaves_like_a_plain_one() {
    let headers = headers();
    let mut steps_with_packs = 0;
    let mut members_without_scan = 0;
    for seed in 0..40 {
        let rng = &mut Rng::with_seed(seed);
        let members = rng.usize(1..2 * MEMBERS_MAX);
        let plain = MemoryEngine::new();
        let mut packed = PackedEngine::new(Arc::new(MemoryEngine::new()), BUCKET);
        for step in 0..200 {
            match rng.u8(..40) {
                0 => packed = PackedEngine::new(Arc::clone(&packed.engine), BUCKET),
                1 | 2 => {
                    assert_eq!(all(&packed), all(&plain), "seed {seed}, step {step}");
                    packed.note_all_scanned();
                    let mut saved = Vec::new();
                    packed.save_filter(&mut saved);
                    packed = PackedEngine::new(Arc::clone(&packed.engine), BUCKET);
                    assert!(packed.restore_filter(&saved));
                }
                3 => packed.stop_packing(),
                _ => {}
            }
            // Keys grow and shrink in turns.
            let removals_of_ten = if step / 50 % 2 == 0 { 1 } else { 9 };
            let count = if rng.u8(..10) == 0 { 150 } else { rng.usize(1..6) };
            let batch: Vec<Record> = (0..count).map(|_| draw_record(rng, &headers, members)).collect();
            let mut writes = Vec::new();
            for (position, key, cell) in &batch {
                let record = cell.as_deref().filter(|_| rng.u8(..10) >= removals_of_ten);
                writes.push(Write { at: RecordKey { bucket: BUCKET, position: *position, key }, record });
            }
            // The batch has read some of its keys.
            let mut cache = PackCache::default();
            for write in writes.iter().skip(step % 3) {
                read_cached(&packed, &mut cache, write.at.key);
            }
            plain.apply(&writes).expect("stored");
            packed.apply_with(&writes, &cache, |writes| packed.inner().apply(writes)).expect("stored");

            let [(start, ..), (end, ..), (position, name, _)] =
                [(); 3].map(|()| draw_record(rng, &headers, members));
            for at in writes.iter().map(|write| write.at).chain([at(&name), pack_of(at(&name))]) {
                assert_eq!(read(&packed, at), read(&plain, at), "seed {seed}, step {step}");
            }
            cache.clear();
            for name in batch.iter().map(|(_, name, _)| name).chain([&name]) {
                let found = read_cached(&packed, &mut cache, name);
                assert_eq!(Ok(found), read(&plain, at(name)), "seed {seed}, step {step}");
            }
            let header = record_name::split(&name).0;
            let mut visited = Vec::new();
            let visit = &mut |subkey: &[u8], cell: &[u8]| {
                visited.push((
                    position.of_cell(subkey),
                    record_name::of_cell(header, subkey),
                    Some(cell.to_vec()),
                ));
            };
            if let Some(members) = cache.all_members() {
                for (subkey, cell) in members {
                    visit(subkey, cell);
                }
                let mut expected = scan(&plain, position.of_cells(), None, usize::MAX);
                expected.retain(|(_, name, _)| name != header && record_name::split(name).0 == header);
                visited.sort();
                assert_eq!(visited, expected, "seed {seed}, step {step}");
                members_without_scan += visited.len();
            }
            for range in [start..=end, start..=start, position.of_cells()] {
                let after = rng.bool().then_some((position, name.as_slice()));
                let limit = rng.usize(1..100);
                let expected = scan(&plain, range.clone(), after, limit);
                assert_eq!(scan(&packed, range, after, limit), expected, "seed {seed}, step {step}");
            }
            steps_with_packs += usize::from(read(packed.inner(), pack_of(at(&name))) != Ok(None));
        }
        for (position, key, _) in &all(&plain) {
            let at = RecordKey { bucket: BUCKET, position: *position, key };
            packed.apply(&[Write { at, record: None }]).expect("removed");
        }
        assert_eq!(all(packed.inner()), [], "seed {seed}");
    }
    assert!(steps_with_packs > 3_000, "{steps_with_packs}");
    assert!(members_without_scan > 100, "{members_without_scan}");
}

#[test]
fn small_key_is_one_record_whenever_its_header_arrives() {
    for header_index in 0..=MEMBERS_MAX {
        let packed = packing(MemoryEngine::new());
        let mut names: Vec<_> = (0..MEMBERS_MAX).map(|number| member(b"key", number)).collect();
        names.insert(header_index, b"key".to_vec());
        for name in &names {
            write(&packed, name, Some(b"cell"));
            assert_eq!(all(packed.inner()).len(), 1);
        }
        write(&packed, &member(b"key", MEMBERS_MAX), Some(b"one too many"));
        assert_eq!(all(packed.inner()), all(&packed));
        assert!(!packed.may_have_pack(at(b"key")), "a large key needs no second lookup");

        write(&packed, &member(b"key", 0), None);
        write(&packed, &member(b"key", 1), Some(b"small again"));
        assert_eq!(all(packed.inner()).len(), 1);
    }
}

#[test]
fn large_batch_ends_a_pack_and_keeps_the_last_write_of_each_record() {
    let packed = packing(MemoryEngine::new());
    let plain = MemoryEngine::new();
    let names: Vec<_> = (0..10 * MEMBERS_MAX).map(|number| member(b"key", number)).collect();
    let mut writes = Vec::new();
    for (step, record) in [(1, Some(&b"first"[..])), (2, None), (3, Some(b"last"))] {
        writes.extend(names.iter().step_by(step).map(|name| Write { at: at(name), record }));
    }
    for engine in [&packed as &dyn Engine, &plain] {
        write(engine, &member(b"key", 1), Some(b"packed"));
        engine.apply(&writes).expect("stored");
    }
    assert_eq!(all(packed.inner()), all(&plain));
}

#[test]
fn count_of_a_release_without_filters_is_rejected() {
    assert!(!PackedEngine::new(Arc::new(MemoryEngine::new()), BUCKET).restore_filter(&[]));
}

#[test]
fn nothing_is_packed_after_packing_has_stopped() {
    let packed = PackedEngine::new(Arc::new(MemoryEngine::new()), BUCKET);
    packed.stop_packing();
    write(&packed, b"key", Some(b"header"));
    write(&packed, &member(b"key", 1), Some(b"cell"));
    assert_eq!(all(packed.inner()), all(&packed));
}

#[test]
fn damaged_pack_fails_its_key_until_it_is_removed() {
    let disk = FaultyEngine::new();
    let packed = packing(disk.clone());
    let name = member(b"key", 1);
    write(&packed, &name, Some(&[0; 40]));
    assert_eq!(packed.damaged_pack(b"key"), None);
    assert!(disk.flip_bit(0));
    let pack = packed.damaged_pack(b"key").expect("it is damaged");
    assert_eq!(all(&packed), [(pack.position, b"key".to_vec(), None)]);
    let middle = Position::of(&name);
    assert_eq!(scan(&packed, middle..=*ALL.end(), None, 9), [(middle, b"key".to_vec(), None)]);
    assert!(packed.scan(BUCKET, middle.of_cells(), None, &mut |_, _, _| true).is_err());

    write(&packed, &name, Some(b"repaired"));
    for name in [b"key".to_vec(), name.clone(), member(b"key", 2)] {
        assert!(matches!(read(&packed, at(&name)), Err(Error::Damaged { .. })));
    }
    packed.apply(&[Write { at: pack, record: None }]).expect("removed");
    assert_eq!(all(&packed), [(middle, name, Some(b"repaired".to_vec()))]);
}

#[test]
fn readers_never_miss_a_record_that_moves() {
    let packed = packing(MemoryEngine::new());
    let name = member(b"key", 1);
    let position = Position::of(b"key");
    write(&packed, b"key", Some(b"header"));
    std::thread::scope(|threads| {
        let writer = threads.spawn(|| {
            for _ in 0..30_000 {
                write(&packed, &name, Some(b"cell"));
                write(&packed, &name, None);
            }
        });
        while !writer.is_finished() {
            assert!((0..20).all(|_| read(&packed, at(b"key")) == Ok(Some(b"header".to_vec()))));
            assert_eq!(scan(&packed, position..=position, None, 9).len(), 1);
        }
    });
}

#[test]
fn stored_form_of_a_pack_never_changes() {
    let records = [(None, "head"), (Some("f:a"), "same-1"), (Some("f:bb"), "same-2+")];
    let pack = records.map(|(subkey, cell)| (subkey.map(str::as_bytes), cell.as_bytes()));
    let bytes = b"\x02f:\x00\x04head\x02a\x06same-1\x03bb\x07\x202+";
    assert_eq!(codec::encode(&pack), bytes);
    assert_eq!(codec::decode(bytes).expect("a pack").records().collect::<Vec<_>>(), pack);
    let valid_lengths: Vec<_> =
        (1..bytes.len()).filter(|length| codec::decode(&bytes[..*length]).is_ok()).collect();
    assert_eq!(valid_lengths, [3, 9, 18]);
}
