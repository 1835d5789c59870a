//! Locks on one key, without any node.

use slipring_model::{Actor, Dot, Error, ErrorKind, Timestamp};
use slipring_service::{Cell, Cells, Context, Service};

use super::*;

/// The key of a lock, and the clock and the revision of its shard.
#[derive(Default)]
struct Key {
    bytes: Vec<u8>,
    revision: u64,
    now_ms: u64,
}

impl Key {
    fn change<R>(&mut self, run: impl FnOnce(&mut Cells<'_>) -> R) -> R {
        let stored = self.bytes.clone();
        let cell = if stored.is_empty() { Cell::default() } else { Cell::decode(&stored).expect("a cell") };
        let dot = Dot { actor: Actor::default(), counter: self.revision + 1 };
        let mut cells = Cells::new(&cell, self.now_ms).before(dot);
        let response = run(&mut cells);
        if let Some(change) = cells.into_change() {
            self.revision += 1;
            self.bytes.clear();
            cell.clone().changed(&change, dot, Timestamp::from_unix_ms(self.now_ms)).encode(&mut self.bytes);
        }
        response
    }

    fn ask(&mut self, request: Request) -> Response {
        let context = Context { now_ms: self.now_ms, random: 0, default_ttl_ms: None, keeps_siblings: false };
        self.change(|cells| LOCKS.execute(&context, request, cells))
    }

    /// `SET NX PX`. Returns whether it has written.
    fn set_if_absent(&mut self, value: String, expires_at: Option<u64>) -> bool {
        self.change(|cells| cells.value().is_none().then(|| cells.put(value, expires_at)).is_some())
    }
}

fn acquire(ttl_ms: u64, holder: &str) -> Request {
    Request::Acquire { ttl_ms, holder: holder.to_owned() }
}

/// The token, the holder and the end of a lease.
type Lease = (Option<u64>, String, u64);

/// The response of a plain lock, which has no stored form.
fn expected(lease: &mut Option<Lease>, request: &Request, (now_ms, next): (u64, u64)) -> Response {
    match (request, lease.clone()) {
        (Request::Acquire { .. } | Request::Inspect, Some((token, holder, end))) => {
            Response::Held(Holding { token, holder, left_ms: Some(end - now_ms) })
        }
        (Request::Inspect, None) => Response::Free,
        (Request::Acquire { ttl_ms, holder }, None) => {
            *lease = Some((Some(next), holder.clone(), now_ms + ttl_ms));
            Response::Acquired { token: next }
        }
        (Request::Renew { token, ttl_ms }, Some((own, holder, _))) if own == Some(*token) => {
            *lease = Some((own, holder, now_ms + ttl_ms));
            Response::Done
        }
        (Request::Release { token }, Some((own, ..))) if own == Some(*token) => {
            *lease = None;
            Response::Done
        }
        (Request::Renew { token, .. } | Request::Release { token }, _) => {
            Response::Refused(Refusal::Lost { token: *token })
        }
    }
}

#[test]
fn lock_follows_a_plain_model() {
    let (mut done, mut lost) = (0, 0);
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut key, mut lease, mut tokens) = (Key::default(), None::<Lease>, vec![0]);
        for step in 0..200 {
            // Other keys of the shard take revisions too.
            (key.now_ms, key.revision) = (key.now_ms + random.u64(..4), key.revision + random.u64(..3));
            lease = lease.filter(|(.., end)| *end > key.now_ms);
            let (ttl_ms, before) = (random.u64(1..20), key.revision);
            let token = random.choice(tokens.iter().rev().take(2).copied()).expect("a token");
            let request = match random.u8(..9) {
                0..3 => acquire(ttl_ms, &format!("worker:{step}")),
                3..6 => Request::Renew { token, ttl_ms },
                6 => Request::Release { token },
                7 => Request::Inspect,
                _ => {
                    let end = key.now_ms + ttl_ms;
                    assert_eq!(
                        key.set_if_absent(token.to_string(), Some(end)),
                        lease.is_none(),
                        "seed {seed}"
                    );
                    lease.get_or_insert((None, token.to_string(), end));
                    continue;
                }
            };
            let response = expected(&mut lease, &request, (key.now_ms, before + 1));
            assert_eq!(key.ask(request), response, "seed {seed}, step {step}");
            match response {
                Response::Acquired { token } => {
                    assert!(tokens.last() < Some(&token), "seed {seed}");
                    tokens.push(token);
                }
                Response::Done => done += 1,
                _ => {
                    lost += usize::from(matches!(response, Response::Refused(_)));
                    assert_eq!(key.revision, before, "seed {seed}: no write");
                }
            }
        }
    }
    assert!(done > 1_000 && lost > 1_000, "{done} {lost}");
}

#[test]
fn late_renewal_names_the_next_step() {
    let mut key = Key::default();
    assert_eq!(key.ask(acquire(10, "")), Response::Acquired { token: 1 });
    key.now_ms = 10;
    let Response::Refused(refusal) = key.ask(Request::Renew { token: 1, ttl_ms: 10 }) else {
        panic!("renewed")
    };
    let error = Error::from(refusal);
    assert!(error.kind == ErrorKind::Conflict && error.message.contains("acquire the lock again"), "{error}");
}

#[test]
fn request_beyond_a_limit_is_refused() {
    let mut key = Key::default();
    let longest = "h".repeat(HOLDER_BYTES_MAX);
    for ttl_ms in [0, TTL_MS_MAX + 1, u64::MAX] {
        assert_eq!(key.ask(acquire(ttl_ms, "")), Response::Refused(Refusal::InvalidTtl));
        assert_eq!(key.ask(Request::Renew { token: 1, ttl_ms }), Response::Refused(Refusal::InvalidTtl));
    }
    assert_eq!(key.ask(acquire(1, &format!("{longest}h"))), Response::Refused(Refusal::LongHolder));
    assert_eq!(key.ask(acquire(TTL_MS_MAX, &longest)), Response::Acquired { token: 1 });
}

#[test]
fn value_without_an_expiry_holds_the_lock() {
    let mut key = Key::default();
    assert!(key.set_if_absent("x".repeat(10_000), None));
    let holding = Holding { token: None, holder: "x".repeat(HOLDER_BYTES_MAX), left_ms: None };
    assert!(holding.to_string().contains("until its key is deleted"));
    assert_eq!(key.ask(acquire(1, "")), Response::Held(holding));
}
