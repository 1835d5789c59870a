//! Laws of cells: merging, superseding, counting.

use proptest::prelude::*;
use slipring_model::Actor;

use super::*;
use crate::Cells;

fn dot(assignment: u64, counter: u64) -> Dot {
    Dot { actor: Actor { assignment, incarnation: 1 }, counter }
}

fn put(value: &str) -> Change {
    Change::Put { value: value.to_owned().into(), expires_at: None, seen: None }
}

fn write(cell: &Cell<'_>, change: &Change, at: Dot, stamp: u64) -> Cell<'static> {
    own(&cell.clone().changed(change, at, Timestamp(stamp)))
}

/// A copy through the encoding, so that every test exercises it.
fn own(cell: &Cell<'_>) -> Cell<'static> {
    let mut bytes = Vec::new();
    cell.encode(&mut bytes);
    let decoded = Cell::decode(&bytes).expect("own encoding");
    let siblings = decoded.siblings.iter().map(|sibling| Sibling {
        content: match &sibling.content {
            Content::Register(value) => Content::Register(Cow::Owned(value.to_vec())),
            Content::Sum(sum) => Content::Sum(*sum),
            Content::Tombstone => Content::Tombstone,
            Content::Expired => Content::Expired,
        },
        ..Sibling {
            baselines: sibling.baselines.clone(),
            cleared: sibling.cleared.clone(),
            content: Content::Tombstone,
            ..*sibling
        }
    });
    Cell { siblings: siblings.collect(), context: decoded.context.clone() }
}

fn text(cell: &Cell<'_>, now_ms: u64) -> Option<String> {
    cell.value(now_ms).map(|value| String::from_utf8_lossy(&value.bytes).into_owned())
}

#[test]
fn write_replaces_only_siblings_that_its_coordinator_held() {
    let first = write(&Cell::default(), &put("a"), dot(1, 1), 10);
    let second = write(&first, &put("b"), dot(2, 1), 11);
    let concurrent = write(&first, &put("c"), dot(1, 2), 12);
    assert_eq!(text(&second.clone().merge(first.clone()), 0).as_deref(), Some("b"));
    let both = second.merge(concurrent);
    assert_eq!(both.siblings.len(), 2);
    assert_eq!(text(&both, 0).as_deref(), Some("c"), "the later stamp wins");
    assert_eq!(both.values(0).count(), 2);
}

#[test]
fn a_deleted_value_does_not_come_back_by_merging() {
    let value = write(&Cell::default(), &put("a"), dot(1, 1), 10);
    let deleted = write(&value, &Change::Remove { seen: None }, dot(2, 1), 5);
    assert_eq!(text(&deleted.merge(value), 0), None);
}

#[test]
fn counter_is_a_single_sum_until_another_replica_increments_it() {
    let first = write(&Cell::default(), &Change::Add(5), dot(1, 1), 10);
    assert_eq!(write(&first, &Change::Add(2), dot(1, 2), 11).only_sum(), Some(7));
    assert_eq!(write(&first, &Change::Add(2), dot(2, 1), 11).only_sum(), None);
}

#[test]
fn increments_on_two_replicas_add_up() {
    let start = write(&Cell::default(), &put("10"), dot(1, 1), 10);
    let left = write(&start, &Change::Add(1), dot(1, 2), 11);
    let left = write(&left, &Change::Add(1), dot(1, 3), 12);
    let right = write(&start, &Change::Add(5), dot(2, 1), 11);
    assert_eq!(text(&left.clone().merge(right.clone()), 0).as_deref(), Some("17"));
    let replaced = write(&left.merge(right.clone()), &put("100"), dot(1, 4), 20);
    let unseen = write(&right, &Change::Add(1), dot(2, 2), 21);
    assert_eq!(text(&replaced.merge(unseen), 0).as_deref(), Some("101"), "only the growth is added");
}

#[test]
fn increments_survive_a_delete_that_had_not_seen_them() {
    let left = write(&Cell::default(), &Change::Add(3), dot(1, 1), 1);
    let deleted = write(&left, &Change::Remove { seen: None }, dot(2, 1), 2);
    assert_eq!(text(&deleted, 0), None);
    let unseen = write(&left, &Change::Add(4), dot(1, 2), 3);
    let merged = deleted.merge(unseen);
    assert_eq!(text(&merged, 0).as_deref(), Some("4"));
    let again = write(&merged, &Change::Add(1), dot(2, 2), 4);
    assert_eq!(text(&again, 0).as_deref(), Some("5"));
}

#[test]
fn a_stale_context_leaves_the_unseen_value_as_a_sibling() {
    let first = write(&Cell::default(), &put("a"), dot(1, 1), 10);
    let seen = first.context.clone();
    let second = write(&first, &put("b"), dot(1, 2), 11);
    let change = Change::Put { value: "c".into(), expires_at: None, seen: Some(seen) };
    let third = write(&second, &change, dot(1, 3), 12);
    assert_eq!(third.values(0).collect::<Vec<_>>(), [b"b".as_slice(), b"c"]);
}

#[test]
fn an_expired_value_is_absent_and_keeps_its_digest() {
    let change = Change::Put { value: "a".into(), expires_at: Some(100), seen: None };
    let cell = write(&Cell::default(), &change, dot(1, 1), 1);
    assert_eq!((text(&cell, 99).as_deref(), text(&cell, 100)), (Some("a"), None));
    assert_eq!(cell.clone().expired(99), None);
    let dropped = cell.clone().expired(100).expect("expired");
    assert_eq!((text(&dropped, 50), dropped.digest()), (None, cell.digest()));
}

#[test]
fn an_increment_of_an_expired_value_starts_from_nothing() {
    let change = Change::Put { value: "41".into(), expires_at: Some(100), seen: None };
    let cell = write(&Cell::default(), &change, dot(1, 1), 1);
    let mut cells = Cells::new(&cell, 100);
    cells.add(1);
    let change = cells.into_change().expect("a change");
    assert_eq!(text(&write(&cell, &change, dot(1, 2), 2), 200).as_deref(), Some("1"));
}

#[test]
fn a_plain_value_costs_about_twenty_bytes() {
    let cell = write(&Cell::default(), &put(&"x".repeat(100)), dot(3, 5000), Timestamp::LATEST.0);
    let mut bytes = Vec::new();
    cell.encode(&mut bytes);
    assert!(bytes.len() <= 118, "{}", bytes.len());
}

#[test]
fn digest_is_the_hash_of_the_bytes_without_the_value() {
    let mut cell = Cell::default();
    // Each actor makes the context longer.
    for actor in 1..100 {
        cell = write(&cell, &put(""), dot(actor, 300), 7);
        let mut bytes = Vec::new();
        cell.encode(&mut bytes);
        // Format, count, a dot of four bytes, stamp and tag come before the length of the value.
        assert_eq!(bytes.remove(15), 0);
        assert_eq!(cell.digest(), xxhash_rust::xxh3::xxh3_64(&bytes), "{actor}");
    }
}

#[test]
fn running_sums_wrap_around_while_values_stay_in_range() {
    let half = 1_i64 << 62;
    let mut cell = Cell::default();
    for (counter, (start, delta, expected)) in
        [("0", half, half), ("-5", half, half - 5), ("-9", half, half - 9)].into_iter().enumerate()
    {
        let counter = counter as u64 * 2 + 1;
        cell = write(&cell, &put(start), dot(1, counter), counter);
        cell = write(&cell, &Change::Add(delta), dot(1, counter + 1), counter + 1);
        assert_eq!(text(&cell, 0), Some(expected.to_string()));
    }
}

#[test]
fn stale_baseline_with_a_later_stamp_subtracts_nothing() {
    let seen = write(&Cell::default(), &Change::Add(5), dot(1, 1), 1);
    let replaced = write(&seen, &put("100"), dot(2, 1), 50);
    let grown = write(&seen, &Change::Add(1), dot(1, 2), 2);
    let merged = grown.merge(replaced);
    assert_eq!(text(&merged, 0).as_deref(), Some("101"));
    let again = write(&merged, &Change::Add(1), dot(1, 3), 51);
    assert_eq!(text(&again, 0).as_deref(), Some("102"));
}

#[test]
fn values_replaced_by_a_losing_write_stay_replaced() {
    let five = write(&Cell::default(), &Change::Add(5), dot(1, 1), 1);
    let loser = write(&five, &put("100"), dot(1, 2), 2);
    let grown = write(&loser, &Change::Add(1), dot(1, 3), 3);
    let winner = write(&Cell::default(), &put("200"), dot(2, 1), 9);
    assert_eq!(text(&grown.merge(winner), 0).as_deref(), Some("201"));
}

#[test]
fn increments_after_a_deletion_add_up_on_two_replicas() {
    let value = write(&Cell::default(), &put("7"), dot(1, 1), 1);
    let deleted = write(&value, &Change::Remove { seen: None }, dot(1, 2), 2);
    let increase = |actor| {
        let mut cells = Cells::new(&deleted, 0);
        cells.add(1);
        write(&deleted, &cells.into_change().expect("a change"), dot(actor, 3), 3)
    };
    assert_eq!(text(&increase(1).merge(increase(2)), 0).as_deref(), Some("2"));
}

fn expiring(value: &str, at: u64) -> Change {
    Change::Put { value: value.to_owned().into(), expires_at: Some(at), seen: None }
}

#[test]
fn a_write_comes_after_every_sibling() {
    let left = write(&Cell::default(), &put("a"), dot(1, 1), 20);
    let right = write(&Cell::default(), &put("b"), dot(2, 1), 10);
    assert_eq!(left.merge(right).last_stamp(), Timestamp(20));
}

#[test]
fn cell_is_bare_once_no_value_is_readable() {
    let value = write(&Cell::default(), &expiring("a", 100), dot(1, 1), 1);
    let deleted = write(&value, &Change::Remove { seen: None }, dot(1, 2), 2);
    let sum = write(&Cell::default(), &Change::Add(1), dot(2, 1), 1);
    let expired = value.clone().expired(100).expect("expired");
    let bare = [Cell::default(), deleted.clone(), expired, value, sum.clone()].map(|cell| cell.is_bare());
    assert_eq!(bare, [true, true, true, false, false]);
    assert!(!deleted.merge(sum).is_bare(), "an increment that the deletion had not seen is left");
}

#[test]
fn a_deletion_that_knows_a_cell_without_its_values_covers_them() {
    let value = write(&Cell::default(), &put("a"), dot(1, 1), 1);
    let cell =
        write(&value, &Change::Add(5), dot(2, 1), 2).merge(write(&Cell::default(), &put("b"), dot(3, 1), 3));
    let shape = own(&cell.clone().without_values());
    assert!(shape.siblings.iter().all(|sibling| !matches!(sibling.content, Content::Register(_))));
    let deleted = write(&Cell::default().merge(shape), &Change::Remove { seen: None }, dot(1, 9), 9);
    let merged = deleted.clone().merge(cell.clone());
    assert_eq!((merged.value(0), merged.is_bare()), (None, true));
    let later = write(&cell, &Change::Add(2), dot(2, 2), 4).merge(deleted);
    assert_eq!(text(&later, 0).as_deref(), Some("2"), "only the later increment is left");
}

#[test]
fn increments_of_an_expired_value_expire_with_it() {
    let expired = |cell: &Cell<'static>| cell.clone().expired(100).expect("expired");
    let number = write(&Cell::default(), &expiring("5", 100), dot(1, 1), 1);
    let grown = write(&number, &Change::Add(1), dot(2, 1), 2);
    let beside = write(&Cell::default(), &put("b"), dot(3, 1), 0).merge(number.clone());
    assert_eq!([&number, &grown, &beside].map(Cell::first_end), [Some(100); 3]);
    assert!([&number, &grown, &beside].iter().all(|cell| cell.has_value() && !cell.is_spent()));
    let kept = [number, grown, beside].map(|cell| expired(&cell));
    assert_eq!(kept.clone().map(|cell| cell.is_bare()), [true, false, false]);
    assert_eq!(kept.clone().map(|cell| (cell.has_value(), cell.first_end())), [(false, None); 3]);
    assert_eq!(kept.map(|cell| cell.is_spent()), [true, true, false], "the other value is not over");
    let sum = write(&Cell::default(), &Change::Add(1), dot(1, 1), 1);
    assert!(sum.has_value() && !Cell::default().has_value() && Cell::default().is_spent());
}

#[test]
fn value_expires_exactly_at_its_millisecond_for_every_reader() {
    let cell = write(&Cell::default(), &expiring("41", 100), dot(1, 1), 1);
    let grown = write(&cell, &Change::Add(1), dot(2, 1), 2);
    let value = grown.value(99).expect("not yet");
    assert_eq!((value.expires_at, value.kind), (Some(100), ValueKind::Counter(42)));
    let dropped = grown.clone().expired(100).expect("expired");
    assert_eq!((grown.value(100), dropped.value(100), dropped.value(50)), (None, None, None));
    assert_eq!([99, 100].map(|now| cell.values(now).count()), [1, 0]);
    assert_eq!([99, 100].map(|now| cell.is_expired(now)), [false, true]);
    assert!(dropped.is_expired(50) && !write(&cell, &put("b"), dot(1, 2), 2).is_expired(100));
}

#[test]
fn integers_follow_the_redis_format() {
    for (text, number) in [("0", 0), ("-1", -1), ("10", 10), ("9223372036854775807", i64::MAX)] {
        assert_eq!(integer(text.as_bytes()), Some(number), "{text}");
    }
    for text in ["", "+1", "01", "-0", "-01", " 1", "1.0", "9223372036854775808"] {
        assert_eq!(integer(text.as_bytes()), None, "{text}");
    }
}

#[test]
fn malformed_cells_are_refused() {
    let left = write(&Cell::default(), &put("a"), dot(1, 1), 1);
    let both = left.clone().merge(write(&Cell::default(), &put("b"), dot(2, 1), 1));
    let bytes = |siblings: Vec<Sibling<'static>>| {
        let mut bytes = Vec::new();
        Cell { siblings: siblings.into_iter().collect(), context: both.context.clone() }.encode(&mut bytes);
        bytes
    };
    let [first, second] = <[Sibling<'_>; 2]>::try_from(both.siblings.to_vec()).expect("two");
    let good = bytes(vec![first.clone(), second.clone()]);
    assert_eq!(Cell::decode(&good).map(|cell| own(&cell)), Ok(both.clone()));
    for bad in
        [bytes(vec![second, first.clone()]), bytes(vec![first.clone(), first]), [&good[..], &[0]].concat()]
    {
        assert_eq!(Cell::decode(&bad), Err(InvalidCell), "{bad:?}");
    }
    // Format, one sibling with a three-byte dot and an eight-byte stamp, its tag, and then only zeros.
    let tagged = |tag| [&[2, 1, 1, 1, 1][..], &[0; 8], &[tag, 0, 0, 0]].concat();
    assert!(Cell::decode(&tagged(0b1111)).is_ok(), "expired, with a time and baselines");
    assert_eq!(Cell::decode(&tagged(0b10_0000)), Err(InvalidCell), "a tag of some later format");
    assert!(InvalidCell.to_string().contains("not a cell"));
}

#[test]
fn contexts_round_trip_and_numbers_over_64_bits_are_refused() {
    let context: VersionVector = [dot(1, u64::MAX), dot(300, 127), dot(u64::MAX, 128)].into_iter().collect();
    let bytes = Cell::encode_context(&context);
    assert_eq!(Cell::decode_context(&bytes), Ok(context));
    assert_eq!(Cell::decode_context(&bytes[..bytes.len() - 1]), Err(InvalidCell));
    let number = |last: &[u8]| [&[1, 1][..], &[0xff; 9], last].concat();
    let most: VersionVector = [dot(1, u64::MAX)].into_iter().collect();
    assert_eq!(Cell::decode_context(&number(&[1])), Ok(most));
    assert_eq!(Cell::decode_context(&number(&[2])), Err(InvalidCell));
    assert_eq!(Cell::decode_context(&number(&[0x80, 0])), Err(InvalidCell));
}

#[derive(Clone, Debug)]
enum Step {
    Write { replica: usize, change: Change },
    Sync { from: usize, to: usize },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let change = prop_oneof![
        "[a-c0-9]{1,2}".prop_map(|text| put(&text)),
        prop_oneof![-5..5_i64, Just(1 << 62), Just(i64::MIN)].prop_map(Change::Add),
        Just(Change::Remove { seen: None }),
        Just(Change::Clear { value: None, expires_at: None }),
        Just(Change::Clear { value: Some("7".into()), expires_at: None }),
    ];
    let step = prop_oneof![
        (0..3_usize, change).prop_map(|(replica, change)| Step::Write { replica, change }),
        (0..3_usize, 0..3_usize).prop_map(|(from, to)| Step::Sync { from, to }),
    ];
    proptest::collection::vec(step, 0..24)
}

/// The value that the writer of a change reads after it.
fn expected(before: Option<String>, change: &Change) -> Option<String> {
    match change {
        Change::Put { value, .. } => Some(String::from_utf8_lossy(value).into_owned()),
        Change::Clear { value, .. } => {
            value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned())
        }
        Change::Remove { .. } | Change::End => None,
        Change::Add(delta) => match before.map(|text| crate::cell::integer(text.as_bytes()).ok_or(text)) {
            None => Some(delta.to_string()),
            Some(Ok(number)) => Some(number.wrapping_add(*delta).to_string()),
            Some(Err(text)) => Some(text),
        },
    }
}

/// Plays steps on three replicas, each its own actor.
fn play(steps: &[Step]) -> Vec<Cell<'static>> {
    let mut replicas = vec![Cell::default(); 3];
    for (counter, step) in steps.iter().enumerate() {
        match step {
            Step::Write { replica, change } => {
                let at = dot(*replica as u64 + 1, counter as u64 + 1);
                // Clocks differ: a later write on another replica may have the earlier stamp.
                let stamp = replicas[*replica].last_stamp().0 + 1 + 10 * *replica as u64;
                let before = text(&replicas[*replica], 0);
                replicas[*replica] = write(&replicas[*replica], change, at, stamp);
                assert_eq!(text(&replicas[*replica], 0), expected(before, change), "{change:?}");
            }
            Step::Sync { from, to } => {
                replicas[*to] = own(&replicas[*to].clone().merge(replicas[*from].clone()));
            }
        }
    }
    replicas
}

proptest! {
    #[test]
    fn merging_is_commutative_associative_and_idempotent(steps in steps()) {
        let cells = play(&steps);
        let (a, b, c) = (cells[0].clone(), cells[1].clone(), cells[2].clone());
        prop_assert_eq!(a.clone().merge(b.clone()), b.clone().merge(a.clone()));
        prop_assert_eq!(a.clone().merge(a.clone()), a.clone());
        prop_assert_eq!(a.clone().merge(b.clone()).merge(c.clone()), a.clone().merge(b.clone().merge(c.clone())));
        let merged = a.clone().merge(b);
        prop_assert!(merged.context.descends(&a.context));
        prop_assert_eq!(merged.digest() == a.digest(), own(&merged) == own(&a));
    }

    #[test]
    fn single_sum_equals_the_resolved_value(steps in steps(), now_ms: u64) {
        for cell in (0..=steps.len()).flat_map(|end| play(&steps[..end])) {
            if let Some(sum) = cell.only_sum() {
                prop_assert_eq!(text(&cell, now_ms), Some(sum.to_string()));
            }
        }
    }

    #[test]
    fn cell_that_replaces_another_is_their_merge(steps in steps(), earlier in 0..24_usize) {
        for older in play(&steps[..earlier.min(steps.len())]) {
            for cell in play(&steps).into_iter().filter(|cell| cell.replaces(&older)) {
                prop_assert_eq!(older.clone().merge(cell.clone()), cell);
            }
        }
    }

    #[test]
    fn shortcuts_on_bytes_equal_the_decoded_cells(steps in steps(), earlier in 0..24_usize, expires_at: Option<u64>, actor in 0..4_u64) {
        let encoded = |cell: &Cell<'_>| {
            let mut bytes = Vec::new();
            cell.encode(&mut bytes);
            bytes
        };
        let change = Change::Put { value: "new".into(), expires_at, seen: None };
        let (next, stamp) = (dot(actor, 20_000), Timestamp(7));
        let creation = Change::Clear { value: Some("".into()), expires_at };
        let mut created = Vec::new();
        prop_assert!(Cell::default().encode_overwritten_as(Kind::Set, true, &creation, next, stamp, &mut created));
        prop_assert_eq!(created, encoded(&Cell::default().changed(&creation, next, stamp).with_kind(next, Kind::Set)));
        for cell in play(&steps) {
            let (mut short, changed) = (Vec::new(), write(&cell, &change, next, stamp.0));
            if cell.encode_overwritten(&change, (next, stamp), &mut short) {
                prop_assert_eq!(&short, &encoded(&changed));
                prop_assert!(PlainCell::of(&short).is_some());
            }
            for has_cells in [false, true] {
                let clearing = Change::Clear { value: Some("".into()), expires_at: None };
                let mut stored = cell.clone();
                for (counter, change) in (20_000..).zip([&change, &change, &clearing, &change]) {
                    let next = dot(actor, counter);
                    let mut short = Vec::new();
                    let is_short = stored.encode_overwritten_as(Kind::Hash, has_cells, change, next, stamp, &mut short);
                    stored = stored.changed(change, next, stamp).with_kind(next, Kind::Hash);
                    if has_cells {
                        stored = stored.with_cells(next);
                    }
                    prop_assert!(!is_short || short == encoded(&stored));
                    prop_assert!(is_short || counter != 20_003 || stored.has_counted());
                }
            }
            for newer in [cell, changed] {
                let bytes = encoded(&newer);
                let Some(plain) = PlainCell::of(&bytes) else { continue };
                prop_assert_eq!((plain.cell(), plain.digest()), (newer.clone(), newer.digest()));
                for older in play(&steps[..earlier.min(steps.len())]) {
                    let follows = PlainCell::of(&encoded(&older)).is_some_and(|older| plain.follows(&older));
                    prop_assert!(!follows || newer.replaces(&older));
                }
            }
        }
    }

    #[test]
    fn plain_cell_accepts_only_valid_bytes(at in 0..30_usize, byte: u8, length in 0..32_usize) {
        let first = write(&Cell::default(), &put("a"), dot(1, 1), 10);
        let mut bytes = Vec::new();
        write(&first, &expiring("b", 300), dot(2, 1), 11).encode(&mut bytes);
        bytes.iter_mut().skip(at).take(1).for_each(|place| *place = byte);
        bytes.truncate(length);
        if let Some(plain) = PlainCell::of(&bytes) {
            prop_assert_eq!(Cell::decode(&bytes), Ok(plain.cell()));
        }
    }

    #[test]
    fn counters_without_other_writes_never_lose_an_increment(adds in proptest::collection::vec((0..3_usize, -9..9_i64, 0..3_usize), 0..30)) {
        let steps: Vec<Step> = adds.iter().flat_map(|(replica, delta, to)| [
            Step::Write { replica: *replica, change: Change::Add(*delta) },
            Step::Sync { from: *replica, to: *to },
        ]).collect();
        let total: i64 = adds.iter().map(|(_, delta, _)| delta).sum();
        let all = play(&steps).into_iter().reduce(Cell::merge).expect("three");
        let read = text(&all, 0).map_or(0, |text| text.parse().expect("a number"));
        prop_assert_eq!(read, total);
    }

    #[test]
    fn any_bytes_decode_or_are_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(cell) = Cell::decode(&bytes) {
            let mut again = Vec::new();
            cell.encode(&mut again);
            prop_assert_eq!(Cell::decode(&again), Ok(own(&cell)));
        }
    }
}

#[test]
fn cell_is_after_its_winner_and_after_replaced_writes() {
    let put = |value: &'static str| Change::Put { value: value.into(), expires_at: None, seen: None };
    let by = |actor, counter| Dot { actor: Actor { assignment: actor, incarnation: 1 }, counter };
    let (late, early, next) = (put("late"), put("early"), put("next"));
    let late = Cell::default().changed(&late, by(1, 1), Timestamp(20));
    let early = Cell::default().changed(&early, by(2, 1), Timestamp(10));
    assert!(early.is_after(by(2, 1)) && !early.is_after(by(1, 1)), "it has not seen that write");
    let both = early.clone().merge(late.clone());
    assert_eq!(both.winner(), Some(by(1, 1)));
    assert!(both.is_after(by(1, 1)) && !both.is_after(by(2, 1)));
    let replaced = early.changed(&next, by(3, 1), Timestamp(11));
    assert!(replaced.is_after(by(2, 1)));
    let lost = replaced.merge(late);
    assert!(!lost.is_after(by(2, 1)), "its replacement has lost to an unseen write");
    let counted =
        lost.changed(&next, by(2, 2), Timestamp(30)).changed(&Change::Add(1), by(3, 2), Timestamp(31));
    assert!(counted.is_after(by(1, 1)) && counted.is_after(by(2, 2)), "sums do not count");
}

#[test]
fn a_cell_with_a_stamp_beyond_the_latest_is_no_cell() {
    let put = Change::Put { value: "v".into(), expires_at: None, seen: None };
    let latest = Timestamp::LATEST.0;
    let is_cell = |stamp| {
        let dot = Dot { actor: Actor { assignment: 1, incarnation: 1 }, counter: 1 };
        let mut bytes = Vec::new();
        Cell::default().changed(&put, dot, Timestamp(stamp)).encode(&mut bytes);
        Cell::decode(&bytes).is_ok()
    };
    assert_eq!([latest - 1, latest, latest + 1, u64::MAX].map(is_cell), [true, true, false, false]);
}
