//! The changes that single calls make. The crate `replica` compares sequences of calls with a plain map.

use slipring_model::{Actor, Dot, Timestamp};

use super::*;

fn at(counter: u64) -> Dot {
    Dot { actor: Actor { assignment: 1, incarnation: 1 }, counter }
}

fn put(value: &'static str) -> Change {
    Change::Put { value: Bytes::from_static(value.as_bytes()), expires_at: Some(100), seen: None }
}

#[test]
fn a_service_sees_the_cell_as_it_was_when_the_request_began() {
    let change = put("7");
    let cell = Cell::default().changed(&change, at(1), Timestamp(1));
    let cells = Cells::new(&cell, 99);
    assert_eq!(cells.value().map(|value| value.bytes.into_owned()), Some(b"7".to_vec()));
    assert_eq!(cells.siblings().collect::<Vec<_>>(), [b"7"]);
    assert_eq!((cells.sibling_count(), cells.context()), (1, &cell.context));
    let over = Cells::new(&cell, 100);
    assert_eq!((over.value(), over.siblings().count(), over.sibling_count()), (None, 0, 1));
    assert_eq!(Cells::new(&Cell::default(), 0).sibling_count(), 0);
    let changed = cell.clone().changed(&change, at(2), Timestamp(2));
    assert_eq!(Cells::new(&cell, 99).before(at(2)).context_after_change(), changed.context);
    assert_eq!(Cells::new(&cell, 99).context_after_change(), cell.context);
}

#[test]
fn value_has_just_expired_for_some_seconds() {
    let change = put("7");
    let cell = Cell::default().changed(&change, at(1), Timestamp(1));
    let has_just_expired = |now_ms| Cells::new(&cell, now_ms).has_just_expired();
    let times = [99, 100, 99 + JUST_EXPIRED_MS, 100 + JUST_EXPIRED_MS];
    assert_eq!(times.map(has_just_expired), [false, true, true, false]);
    assert!(!Cells::new(&Cell::default(), 100).has_just_expired());
}

#[test]
fn values_read_as_integers_or_give_an_error() {
    let (seven, word) = (put("7"), put("seven"));
    let seven = Cell::default().changed(&seven, at(1), Timestamp(1));
    let nine = seven.clone().changed(&Change::Add(2), at(2), Timestamp(2));
    let word = Cell::default().changed(&word, at(1), Timestamp(1));
    let integer = |cell: &Cell<'_>, now| Cells::new(cell, now).integer();
    assert_eq!((integer(&seven, 99), integer(&nine, 99)), (Ok(Some(7)), Ok(Some(9))));
    assert_eq!((integer(&seven, 100), integer(&word, 99)), (Ok(None), Err(())));
}

#[test]
fn an_expiry_is_set_where_it_differs_and_can_be_withdrawn() {
    let change = put("7");
    let cell = Cell::default().changed(&change, at(1), Timestamp(1));
    let sets = |now_ms, change: &dyn Fn(&mut Cells<'_>)| {
        let mut cells = Cells::new(&cell, now_ms);
        change(&mut cells);
        let sets = cells.sets_expiry();
        cells.withdraw();
        assert!(!cells.sets_expiry() && cells.into_change().is_none());
        sets
    };
    assert!(sets(99, &|cells| cells.put("8", Some(101))));
    assert!(!sets(99, &|cells| cells.put("8", Some(100))), "it is as it was");
    assert!(sets(100, &|cells| cells.put("8", Some(100))), "the value was over");
    assert!(!sets(99, &|cells| cells.put("8", None)));
    assert!(!sets(99, &|cells| cells.add(1)));
    assert!(!sets(99, &|cells| cells.remove()));
    assert!(!sets(99, &|_| {}));
}

#[test]
fn later_change_replaces_or_raises_an_earlier_one() {
    let (empty, change) = (Cell::default(), put("7"));
    let cell = Cell::default().changed(&change, at(1), Timestamp(1));
    let made = |cell: &Cell<'_>, change: &dyn Fn(&mut Cells<'_>)| {
        let mut cells = Cells::new(cell, 99);
        cells.put("0", None);
        change(&mut cells);
        cells.into_change()
    };
    let seen = || cell.context.clone();
    let wrote = Change::Put { value: "8".into(), expires_at: Some(5), seen: None };
    assert_eq!(made(&cell, &|cells| cells.put("8", Some(5))), Some(wrote));
    let wrote = Change::Put { value: "8".into(), expires_at: None, seen: Some(seen()) };
    assert_eq!(made(&cell, &|cells| cells.put_having_seen(seen(), "8", None)), Some(wrote));
    let raised = Change::Put { value: "3".into(), expires_at: None, seen: None };
    assert_eq!(made(&cell, &|cells| cells.add(3)), Some(raised));
    assert_eq!(made(&cell, &|cells| cells.remove()), Some(Change::Remove { seen: None }));
    let removed = Some(Change::Remove { seen: Some(seen()) });
    assert_eq!(made(&cell, &|cells| cells.remove_having_seen(seen())), removed);
    assert_eq!(made(&empty, &|cells| cells.remove()), None);
    assert_eq!(made(&empty, &|cells| cells.remove_having_seen(seen())), None);
}

#[test]
fn new_key_has_none_of_the_old_cells() {
    let begin = Change::Clear { value: Some(Bytes::new()), expires_at: Some(100) };
    let header = Cell::default().changed(&begin, at(1), Timestamp(1));
    let is_new = |now_ms, change: &dyn Fn(&mut Cells<'_>)| {
        let mut cells = Cells::new(&header, now_ms);
        change(&mut cells);
        matches!(cells.into_changes().0, Some(Change::Clear { value: Some(_), .. }))
    };
    let writes: [&dyn Fn(&mut Cells<'_>); 4] = [
        &|cells| cells.put("8", None),
        &|cells| cells.add(1),
        &|cells| cells.put_having_seen(header.context.clone(), "8", None),
        &|cells| cells.put_at("field", "8", None),
    ];
    for (number, write) in writes.into_iter().enumerate() {
        assert!(is_new(100, write) && !is_new(99, write), "{number}");
    }
    let replace = |cells: &mut Cells<'_>| {
        cells.clear();
        cells.put_at("field", "8", None);
    };
    assert!(is_new(99, &replace));
}

#[test]
fn write_at_the_same_time_wins_over_the_end_of_a_key() {
    let (begin, again) = (put("old"), put("new"));
    let header = Cell::default().changed(&begin, at(1), Timestamp(5));
    let mut cells = Cells::new(&header, 100);
    cells.end();
    let end = cells.into_change().expect("there is a key");
    let ended = header.clone().changed(&end, at(2), header.last_stamp());
    assert_eq!(ended.value(0), None);
    let other = Dot { actor: Actor { assignment: 2, incarnation: 1 }, counter: 1 };
    let written = header.clone().changed(&again, other, Timestamp(6));
    let merged = ended.merge(written);
    assert_eq!(merged.value(0).map(|value| value.bytes.into_owned()), Some(b"new".to_vec()));
    assert!(merged.has_cleared(&[at(1)]) && !merged.has_cleared(&[other]));
}
