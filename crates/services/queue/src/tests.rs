//! A queue on one key, without any node.

mod key;
mod model;

use bytes::Bytes;

use super::limits::*;
use super::*;
use key::Key;
use model::Model;

fn outgoing(id: impl ToString, body: impl Into<Bytes>) -> Outgoing {
    Outgoing { id: id.to_string(), keeps_id: true, body: body.into(), delay_ms: 0, attempts: 1 }
}

fn receive(key: &mut Key, count: usize) -> Vec<Message> {
    match key.ask(Request::Receive { count, lease_ms: 10, is_dead: false }) {
        Response::Received { messages, .. } => messages,
        other => panic!("{other:?}"),
    }
}

fn acknowledge(receipts: &[&Receipt]) -> Request {
    Request::Acknowledge { receipts: receipts.iter().copied().cloned().collect(), skips_stale: false }
}

/// A request on few ids. Most of its receipts are recent.
fn any_request(random: &mut fastrand::Rng, issued: &[Receipt]) -> Request {
    let count = random.usize(1..4);
    let recent = |_| random.choice(issued.iter().rev().take(4)).expect("a receipt").clone();
    let receipts: Vec<Receipt> = (0..count.div_ceil(2)).map(recent).collect();
    let (lease_ms, delay_ms) = (random.u64(1..30), random.u64(..2) * random.u64(..30));
    let mut message = |_| Outgoing {
        keeps_id: random.bool(),
        delay_ms: random.u64(..2) * random.u64(..30),
        attempts: random.u32(1..4),
        ..outgoing(random.u8(..40), vec![random.u8(..); random.usize(..3)])
    };
    let messages = (0..count).map(&mut message).collect();
    match random.u8(..100) {
        0..20 => Request::Send(messages),
        20..45 => Request::Receive { count, lease_ms, is_dead: false },
        45..52 => Request::Receive { count, lease_ms, is_dead: true },
        52..70 => Request::Acknowledge { receipts, skips_stale: random.bool() },
        70..78 => Request::Extend { receipts, lease_ms },
        78..91 => Request::Release { receipts, delay_ms },
        91..96 => Request::Redrive { count },
        96..99 => Request::Sweep,
        _ => Request::Delete,
    }
}

#[test]
fn loaded_queue_delivers_as_its_original() {
    for seed in 0..50 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut original = Key::default();
        let mut issued = vec![Receipt { id: "0".to_owned(), lease: 0 }];
        for _ in 0..60 {
            original.now_ms += random.u64(..5);
            if let Response::Received { messages, .. } = original.ask(any_request(&mut random, &issued)) {
                issued.extend(messages.into_iter().map(|message| message.receipt));
            }
        }
        let mut copy = Key::default();
        copy.now_ms = original.now_ms;
        for _ in 0..2 {
            assert_eq!(copy.ask(Request::Load(original.saved())), Response::Done);
        }
        assert_eq!(copy.saved(), original.saved(), "seed {seed}");
        let drain = |key: &mut Key| {
            key.now_ms += 100;
            let ids: Vec<String> =
                receive(key, BATCH_MAX).into_iter().map(|message| message.receipt.id).collect();
            let Response::Stats(stats) = key.ask(Request::Stats) else { panic!("no counters") };
            (ids, Stats { sent: 0, acknowledged: 0, ..stats })
        };
        assert_eq!(drain(&mut copy), drain(&mut original), "seed {seed}");
    }
}

#[test]
fn outbox_delivers_once_after_any_outage() {
    let mut key = Key::default();
    let deliver = |read_ms| Request::Deliver { messages: vec![outgoing("id", "body")], read_ms };
    assert_eq!(key.ask(deliver(0)), Response::Sent(vec![false]));
    let message = receive(&mut key, 1).pop().expect("it has arrived");
    key.ask(acknowledge(&[&message.receipt]));
    key.now_ms += 1000 * DUPLICATE_WINDOW_MS;
    let read_ms = key.now_ms;
    assert_eq!(key.ask(deliver(read_ms)), Response::Sent(vec![true]));
    key.ask(Request::Settle(vec!["id".to_owned()]));
    assert_eq!(key.ask(deliver(read_ms)), Response::Sent(vec![true]), "a former leader is still at work");
    key.now_ms += DUPLICATE_WINDOW_MS;
    assert_eq!(key.ask(deliver(read_ms)), Response::Refused(Refusal::Overdue));
    assert_eq!(key.saved().ids().count(), 0, "the id leaves nothing behind");
}

#[test]
fn queue_follows_a_plain_model() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut key, mut model) = (Key::default(), Model::default());
        let mut issued = vec![Receipt { id: "0".to_owned(), lease: 0 }];
        for step in 0..300 {
            key.now_ms += if random.u8(..50) == 0 { DUPLICATE_WINDOW_MS - 20 } else { random.u64(..5) };
            let (request, before) = (any_request(&mut random, &issued), key.revision);
            let expected = model.ask(&request, key.now_ms, before + 1);
            assert_eq!(key.ask(request.clone()), expected, "seed {seed}, step {step}: {request:?}");
            let has_written = key.revision != before;
            assert_eq!(key.ask(Request::Stats), Response::Stats(model.stats()), "seed {seed}, step {step}");
            seen.insert(match expected {
                Response::Received { messages, .. } if !messages.is_empty() => {
                    issued.extend(messages.into_iter().map(|message| message.receipt));
                    "received"
                }
                Response::Received { retry_in_ms: Some(0), .. } => "only dead letters",
                Response::Sent(duplicates) if duplicates.contains(&true) => "duplicate",
                Response::Moved(1..) => "moved",
                Response::Refused(refusal) => {
                    assert!(!has_written, "seed {seed}, step {step}");
                    if matches!(refusal, Refusal::Late(_)) { "late" } else { "stale" }
                }
                _ => "other",
            });
        }
    }
    assert_eq!(seen.len(), 7, "{seen:?}");
}

#[test]
fn stale_receipt_refuses_its_whole_request() {
    let mut key = Key::default();
    key.ask(Request::Send(vec![Outgoing { attempts: 2, ..outgoing("a", "1") }]));
    let first = receive(&mut key, 1).remove(0).receipt;
    key.now_ms += 10;
    key.ask(Request::Send(vec![outgoing("b", "2")]));
    let [second, other] =
        receive(&mut key, 2).try_into().map(|both: [Message; 2]| both.map(|one| one.receipt)).expect("two");
    assert_eq!(key.ask(acknowledge(&[&other, &first])), Response::Refused(Refusal::Stale(first)));
    assert_eq!(key.ask(acknowledge(&[&other, &other])), Response::Refused(Refusal::Stale(other.clone())));
    assert_eq!(key.ask(acknowledge(&[&other, &second])), Response::Acknowledged(Vec::new()));
    assert_eq!(key.ask(acknowledge(&[&second])), Response::Refused(Refusal::Stale(second)));
}

#[test]
fn id_is_taken_until_the_window_after_its_send_ends() {
    let mut key = Key::default();
    let send = || Request::Send(vec![outgoing("a", "1")]);
    key.ask(send());
    let receipt = receive(&mut key, 1).remove(0).receipt;
    key.ask(acknowledge(&[&receipt]));
    for (now_ms, is_duplicate) in
        [(DUPLICATE_WINDOW_MS - 1, true), (DUPLICATE_WINDOW_MS, false), (u64::MAX / 1_000_000, true)]
    {
        key.now_ms = now_ms;
        assert_eq!(key.ask(send()), Response::Sent(vec![is_duplicate]), "{now_ms}");
    }
}

#[test]
fn empty_receive_writes_nothing() {
    let mut key = Key::default();
    assert_eq!((receive(&mut key, 1), key.revision), (Vec::new(), 0));
    key.ask(Request::Send(vec![Outgoing { delay_ms: 7, ..outgoing("a", "1") }]));
    let before = key.revision;
    let response = key.ask(Request::Receive { count: 1, lease_ms: 1, is_dead: false });
    assert_eq!(response, Response::Received { messages: Vec::new(), retry_in_ms: Some(7) });
    assert_eq!(key.revision, before);
}

#[test]
fn largest_messages_leave_in_bounded_responses() {
    let mut key = Key::default();
    let body = Bytes::from(vec![7; BODY_BYTES_MAX]);
    key.ask(Request::Send((0..20).map(|id| outgoing(id, body.clone())).collect()));
    assert_eq!([(); 3].map(|()| receive(&mut key, BATCH_MAX).len()), [16, 4, 0]);
}

#[test]
fn request_beyond_a_limit_is_refused() {
    let mut key = Key::default();
    let with_valid = |message| Request::Send(vec![outgoing("valid", ""), message]);
    let receipts = || vec![Receipt { id: "a".to_owned(), lease: 1 }];
    for (request, refusal) in [
        (Request::Send(Vec::new()), Refusal::InvalidCount),
        (Request::Send((0..=BATCH_MAX).map(|id| outgoing(id, "")).collect()), Refusal::InvalidCount),
        (with_valid(outgoing("a", vec![0; BODY_BYTES_MAX + 1])), Refusal::LargeBody),
        (with_valid(outgoing("", "")), Refusal::InvalidId),
        (with_valid(outgoing("i".repeat(ID_BYTES_MAX + 1), "")), Refusal::InvalidId),
        (with_valid(Outgoing { attempts: 0, ..outgoing("a", "") }), Refusal::NoAttempts),
        (with_valid(Outgoing { delay_ms: DELAY_MS_MAX + 1, ..outgoing("a", "") }), Refusal::LongDelay),
        (Request::Receive { count: usize::MAX, lease_ms: 1, is_dead: false }, Refusal::InvalidCount),
        (Request::Receive { count: 1, lease_ms: 0, is_dead: true }, Refusal::InvalidLease),
        (Request::Extend { receipts: receipts(), lease_ms: LEASE_MS_MAX + 1 }, Refusal::InvalidLease),
        (Request::Release { receipts: receipts(), delay_ms: u64::MAX }, Refusal::LongDelay),
        (Request::Redrive { count: 0 }, Refusal::InvalidCount),
    ] {
        assert_eq!((key.ask(request), key.revision), (Response::Refused(refusal), 0));
    }
}

#[test]
fn full_queue_takes_no_part_of_a_batch() {
    let mut key = Key::default();
    let send = |ids: &[&str]| Request::Send(ids.iter().map(|id| outgoing(id, "")).collect());
    // Without a former message, the header would be a string.
    key.ask(send(&["former"]));
    key.set(Stats { dead: MESSAGES_MAX - 1, ..Stats::default() }.encode());
    assert_eq!(key.ask(send(&["a", "b"])), Response::Refused(Refusal::Full));
    assert_eq!(key.ask(send(&["a", "a"])), Response::Sent(vec![false, true]));
    assert_eq!(key.ask(send(&["a"])), Response::Sent(vec![true]), "a duplicate needs no room");
}

#[test]
fn key_with_another_value_is_left_alone() {
    let header = Stats::default().encode();
    for value in
        [b"text".to_vec(), Vec::new(), header[..header.len() - 8].to_vec(), [&header[..], b"x"].concat()]
    {
        let mut key = Key::default();
        key.set(value);
        for request in
            [Request::Send(vec![outgoing("a", "")]), Request::Sweep, Request::Stats, Request::Delete]
        {
            assert_eq!((key.ask(request), key.revision), (Response::Refused(Refusal::NotAQueue), 1));
        }
    }
}

#[test]
fn receipt_is_read_from_its_text() {
    let receipt = Receipt { id: "order-7".to_owned(), lease: 12 };
    assert_eq!((receipt.to_string().as_str(), "12-order-7".parse()), ("12-order-7", Ok(receipt.clone())));
    for bad in ["", "12", "12-", "-a", "order-7", "99999999999999999999-a"] {
        assert!(bad.parse::<Receipt>().is_err(), "{bad}");
    }
}
