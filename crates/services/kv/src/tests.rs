//! The application on cells, without any node.

use bytes::Bytes;
use slipring_model::{Actor, Dot, Timestamp};
use slipring_service::{Access, Cell, Cells, Context, Service};

use super::*;

mod bits;
mod late;
mod preconditions;

/// A key's cell and the requests made to it.
#[derive(Default)]
struct Key {
    bytes: Option<Vec<u8>>,
    counter: u64,
    keeps_siblings: bool,
    now_ms: u64,
    default_ttl_ms: Option<u64>,
}

impl Key {
    fn ask(&mut self, request: Request) -> Response {
        let (mut asked, mut answered) = (Vec::new(), Vec::new());
        KV.encode_request(&request, &mut asked).expect("plain data");
        let request = KV.decode_request(asked.into()).expect("its own encoding");
        let context = Context {
            now_ms: self.now_ms,
            random: 0,
            default_ttl_ms: self.default_ttl_ms,
            keeps_siblings: self.keeps_siblings,
        };
        let stored = self.bytes.clone();
        let cell = stored.as_deref().map_or_else(Cell::default, |bytes| Cell::decode(bytes).expect("a cell"));
        let dot = Dot { actor: Actor { assignment: 1, incarnation: 1 }, counter: self.counter + 1 };
        let mut cells = Cells::new(&cell, self.now_ms).before(dot);
        let response = KV.execute(&context, request, &mut cells);
        if let Some(change) = cells.into_change() {
            self.counter = dot.counter;
            let mut bytes = Vec::new();
            cell.clone().changed(&change, dot, Timestamp(self.counter)).encode(&mut bytes);
            self.bytes = Some(bytes);
        }
        KV.encode_response(&response, &mut answered).expect("plain data");
        KV.decode_response(answered.into()).expect("its own encoding")
    }

    fn get(&mut self) -> Option<String> {
        match self.ask(Request::Get) {
            Response::Value(found) => found.map(|found| String::from_utf8_lossy(&found.value).into_owned()),
            other => panic!("{other:?}"),
        }
    }

    fn expires_at(&mut self) -> Option<u64> {
        match self.ask(Request::Get) {
            Response::Value(Some(found)) => found.expires_at,
            other => panic!("{other:?}"),
        }
    }

    fn set_until(&mut self, expiry: Expiry) {
        let (value, condition) = (Bytes::from_static(b"v"), Condition::Always);
        let request = Request::Set { value, expiry, condition, returns_previous: false, seen: None };
        assert_eq!(self.ask(request), written(true, None));
    }

    fn set_if(&mut self, value: &'static str, condition: Condition) -> Response {
        let (expiry, value) = (Expiry::Default, Bytes::from(value));
        self.ask(Request::Set { value, expiry, condition, returns_previous: true, seen: None })
    }
}

fn written(done: bool, previous: Option<&'static str>) -> Response {
    Response::Written { done, previous: previous.map(Bytes::from) }
}

#[test]
fn condition_decides_about_a_write() {
    let mut k = Key::default();
    assert_eq!(k.set_if("a", Condition::IfPresent), written(false, None));
    assert_eq!(k.set_if("a", Condition::IfAbsent), written(true, None));
    assert_eq!(k.set_if("b", Condition::IfAbsent), written(false, Some("a")));
    assert_eq!(k.set_if("b", Condition::IfEquals("x".into())), written(false, Some("a")));
    assert_eq!(k.set_if("b", Condition::IfEquals("a".into())), written(true, Some("a")));
    assert_eq!(k.get().as_deref(), Some("b"));
}

#[test]
fn sum_is_exact_or_an_error() {
    let mut k = Key::default();
    assert_eq!(k.ask(Request::Add { delta: 5 }), Response::Integer(5));
    assert_eq!(k.ask(Request::Add { delta: -7 }), Response::Integer(-2));
    assert_eq!(k.ask(Request::Add { delta: i64::MIN }), Response::Overflow);
    let float = Request::AddFloat { delta: "2.5".into() };
    let half = Some(Found { value: "0.5".into(), expires_at: None });
    assert_eq!(k.ask(float.clone()), Response::Value(half));
    assert_eq!(k.ask(Request::Add { delta: 1 }), Response::NotANumber);
    k.set_if("x", Condition::Always);
    assert_eq!(k.ask(float), Response::NotANumber);
}

#[test]
fn partial_write_returns_the_new_length() {
    let mut k = Key::default();
    assert_eq!(k.ask(Request::Append { tail: "ab".into() }), Response::Integer(2));
    assert_eq!(k.ask(Request::SetRange { offset: 4, part: "z".into() }), Response::Integer(5));
    assert_eq!(k.get().as_deref(), Some("ab\0\0z"));
    let far = Request::SetRange { offset: u64::MAX, part: "z".into() };
    assert_eq!(k.ask(far), Response::TooLarge);
}

#[test]
fn expiry_can_be_set_kept_and_removed() {
    let mut k = Key { now_ms: 1_000, ..Key::default() };
    let any = ExpireIf { none: false, some: false, later: false, earlier: false };
    let expire = |at, only| Request::Expire { at, only };
    assert_eq!(k.ask(expire(5_000, any)), written(false, None));
    k.set_if("1", Condition::Always);
    assert_eq!(k.ask(expire(5_000, ExpireIf { some: true, ..any })), written(false, None));
    assert_eq!(
        k.ask(expire(5_000, ExpireIf { later: true, ..any })),
        written(false, None),
        "never is latest"
    );
    assert_eq!(k.ask(expire(5_000, ExpireIf { earlier: true, ..any })), written(true, None));
    assert_eq!(k.ask(Request::Add { delta: 1 }), Response::Integer(2));
    let kept = Response::Value(Some(Found { value: "2".into(), expires_at: Some(5_000) }));
    assert_eq!(k.ask(Request::Get), kept, "an increment keeps the expiry");
    assert_eq!(k.ask(Request::Persist), written(true, None));
    assert_eq!(k.ask(Request::Persist), written(false, None));
    assert_eq!(k.ask(expire(1_000, any)), written(true, None));
    assert_eq!(k.get(), None, "the value has expired");
}

#[test]
fn new_key_has_no_expiry_to_keep_and_gets_that_of_its_bucket() {
    let mut k = Key { now_ms: 1_000, default_ttl_ms: Some(100), ..Key::default() };
    k.set_until(Expiry::Keep);
    assert_eq!(k.expires_at(), Some(1_100));
    k.ask(Request::Persist);
    k.set_until(Expiry::Keep);
    assert_eq!(k.expires_at(), None);
}

#[test]
fn write_keeps_the_expiry_only_on_request() {
    let mut k = Key { now_ms: 1_000, ..Key::default() };
    k.set_until(Expiry::At(5_000));
    k.set_until(Expiry::Keep);
    assert_eq!(k.expires_at(), Some(5_000));
    k.set_until(Expiry::Default);
    assert_eq!(k.expires_at(), None);
    k.set_until(Expiry::At(1_000));
    assert_eq!(k.get(), None, "it has expired as soon as it was written");
}

#[test]
fn new_value_has_the_time_to_live_of_its_bucket() {
    let fresh = || Key { now_ms: 1_000, default_ttl_ms: Some(100), ..Key::default() };
    let makers: [Request; 5] = [
        Request::Add { delta: 1 },
        Request::set("1".into()),
        Request::Append { tail: "1".into() },
        Request::SetRange { offset: 0, part: "1".into() },
        Request::AddFloat { delta: "1".into() },
    ];
    for maker in makers {
        let mut k = fresh();
        k.ask(maker.clone());
        assert_eq!(k.expires_at(), Some(1_100), "{maker:?}");
        k.now_ms = 1_050;
        k.ask(Request::Append { tail: "2".into() });
        assert_eq!((k.expires_at(), k.get().as_deref()), (Some(1_100), Some("12")), "{maker:?}");
        k.now_ms = 1_100;
        assert_eq!(k.get(), None, "{maker:?}");
    }
}

#[test]
fn taken_value_is_deleted() {
    let mut k = Key::default();
    let taken = |value: Option<&'static str>| {
        Response::Value(value.map(|value| Found { value: value.into(), expires_at: None }))
    };
    k.set_if("a", Condition::Always);
    assert_eq!(k.ask(Request::Take), taken(Some("a")));
    assert_eq!(k.ask(Request::Take), taken(None));
    assert_eq!(k.ask(Request::Delete { seen: None }), written(false, None));
}

#[test]
fn read_can_change_the_expiry() {
    let mut k = Key { now_ms: 1_000, ..Key::default() };
    let read = |expiry| Request::GetAndExpire { expiry };
    assert_eq!(k.ask(read(Expiry::At(9_000))), Response::Value(None));
    k.set_until(Expiry::At(5_000));
    k.ask(read(Expiry::Keep));
    assert_eq!(k.expires_at(), Some(5_000));
    k.ask(read(Expiry::At(9_000)));
    assert_eq!(k.expires_at(), Some(9_000));
    k.ask(read(Expiry::Default));
    assert_eq!(k.expires_at(), None);
    k.ask(read(Expiry::At(1_000)));
    assert_eq!(k.get(), None);
}

#[test]
fn empty_append_changes_no_existing_value() {
    let mut k = Key::default();
    let nothing = Request::Append { tail: Bytes::new() };
    assert_eq!(k.ask(nothing.clone()), Response::Integer(0));
    assert_eq!(k.get().as_deref(), Some(""));
    k.set_if("a", Condition::Always);
    assert_eq!(k.ask(nothing), Response::Integer(1));
    let mut other = Key::default();
    let part = Request::SetRange { offset: 3, part: Bytes::new() };
    assert_eq!((other.ask(part), other.get()), (Response::Integer(0), None));
}

#[test]
fn size_limit_applies_to_every_write() {
    let mut k = Key::default();
    let largest = Bytes::from(vec![b'x'; slipring_model::limits::VALUE_BYTES_MAX]);
    assert_eq!(k.ask(Request::set(largest.clone())), written(true, None));
    assert_eq!(k.ask(Request::Append { tail: "y".into() }), Response::TooLarge);
    let over = Bytes::from([&largest[..], b"y"].concat());
    assert_eq!(k.ask(Request::set(over)), Response::TooLarge);
    assert_eq!(k.get().map(|value| value.len()), Some(largest.len()));
}

#[test]
fn blind_write_has_no_condition() {
    let access = |request| KV.access(&request);
    assert_eq!(access(Request::set("v".into())), Access::BlindWrite);
    assert_eq!(access(Request::Get), Access::Read);
    assert_eq!(access(Request::Delete { seen: None }), Access::ReadModifyWrite);
    assert_eq!(access(Request::Add { delta: 1 }), Access::ReadModifyWrite);
    let set = |expiry, condition, returns_previous, seen| Request::Set {
        value: "v".into(),
        expiry,
        condition,
        returns_previous,
        seen,
    };
    for request in [
        set(Expiry::Keep, Condition::Always, false, None),
        set(Expiry::Default, Condition::IfAbsent, false, None),
        set(Expiry::Default, Condition::Always, true, None),
        set(Expiry::Default, Condition::Always, false, Some(Bytes::new())),
    ] {
        assert_eq!(access(request), Access::ReadModifyWrite);
    }
}

#[test]
fn stale_context_conflicts_or_adds_a_sibling() {
    for keeps_siblings in [false, true] {
        let mut k = Key { keeps_siblings, ..Key::default() };
        k.set_if("a", Condition::Always);
        let Response::All { context, .. } = k.ask(Request::GetAll) else { panic!("all") };
        let write = |value: &'static str| Request::Set {
            value: value.into(),
            expiry: Expiry::Default,
            condition: Condition::Always,
            returns_previous: false,
            seen: Some(context.clone()),
        };
        assert_eq!(k.ask(write("b")), written(true, None));
        let expected = if keeps_siblings { written(true, None) } else { Response::Conflict };
        assert_eq!(k.ask(write("c")), expected);
        let Response::All { values, .. } = k.ask(Request::GetAll) else { panic!("all") };
        assert_eq!(values.len(), if keeps_siblings { 2 } else { 1 });
    }
}

#[test]
fn request_with_an_absolute_expiry_names_a_time() {
    let set = |expiry| Request::Set {
        value: Bytes::new(),
        expiry,
        condition: Condition::Always,
        returns_previous: false,
        seen: None,
    };
    let only = ExpireIf { none: false, some: false, later: false, earlier: false };
    let table = [
        (set(Expiry::At(5)), true),
        (set(Expiry::Keep), false),
        (set(Expiry::Default), false),
        (Request::Expire { at: 5, only }, true),
        (Request::GetAndExpire { expiry: Expiry::At(5) }, true),
        (Request::GetAndExpire { expiry: Expiry::Default }, false),
        (Request::Persist, false),
        (Request::Add { delta: 1 }, false),
    ];
    for (request, names_time) in table {
        assert_eq!(KV.names_time(&request), names_time, "{request:?}");
    }
}

#[test]
fn increments_beside_siblings_are_shown_saved_and_never_overwritten_unseen() {
    let mut key = Key { keeps_siblings: true, ..Key::default() };
    let set = |value: &'static str, seen| Request::Set {
        value: value.into(),
        expiry: Expiry::Default,
        condition: Condition::Always,
        returns_previous: false,
        seen: Some(seen),
    };
    key.ask(set("2", Bytes::new()));
    key.ask(set("3", Bytes::new()));
    let Response::All { context: outdated, .. } = key.ask(Request::GetAll) else { panic!("no values") };
    assert_eq!(key.ask(Request::Add { delta: 10 }), Response::Integer(13));
    assert_eq!(key.ask(set("5", outdated)), Response::Conflict);

    let Response::All { values, context, .. } = key.ask(Request::GetAll) else { panic!("no values") };
    assert_eq!(values, ["2", "13"]);
    let record = key.bytes.clone().expect("a record");
    let saved = slipring_service::SavedRecord::of(b"key", &Cell::decode(&record).expect("a cell"));
    assert_eq!(saved.writes.into_iter().filter_map(|write| write.value).collect::<Vec<_>>(), values);
    key.ask(set("15", context));
    assert_eq!(key.get().as_deref(), Some("15"));
}
