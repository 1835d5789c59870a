//! The clients of a global bucket, and the rules about its final values.
//!
//! - `no_return`: a key that is written once stays deleted, if a deletion has seen its value.
//! - `no_loss`: such a key keeps its value, if no client has tried to delete it.
//! - `counter`: a counter has each acknowledged increment once, and no refused one.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use parking_lot::Mutex;
use slipring_kv::{Condition, Expiry, KV, Request, Response};
use slipring_model::{Error, ErrorKind};
use slipring_node::{CallOptions, Node};

use crate::violation::Violation;

pub(super) const BUCKET: &str = "everywhere";
/// The begin of the keys that may expire.
pub(crate) const EXPIRING: &str = "expiring";

#[derive(Default)]
pub(super) struct Regions(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// The keys that are written once, in the order of their writes.
    singles: Vec<(String, Fate)>,
    /// The acknowledged increments of each counter, and those that may have happened.
    counters: BTreeMap<String, (i64, i64)>,
    violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Open,
    Written,
    /// In the cluster with this id.
    Deleted([u8; 16]),
}

impl Regions {
    /// Sends one request. `unique` is a name that no other request has.
    pub(super) async fn step(&self, node: &Node, rng: &mut Rng, unique: &str) {
        let shared = format!("{}-{}", if rng.bool() { EXPIRING } else { "shared" }, rng.u8(..3));
        match rng.u8(..12) {
            _ if node.bucket_named(BUCKET).is_none() => {}
            0..3 => {
                let is_written = call(node, unique, set(unique, Expiry::Default)).await.is_ok();
                self.0
                    .lock()
                    .singles
                    .push((unique.to_owned(), if is_written { Fate::Written } else { Fate::Open }));
            }
            3..7 => self.read_or_delete(node, rng).await,
            7 | 8 => {
                let key = format!("counter-{}", rng.u8(..3));
                self.0.lock().counters.entry(key.clone()).or_default().1 += 1;
                let added = call(node, &key, Request::Add { delta: 1 }).await;
                let counters = &mut self.0.lock().counters;
                let (acknowledged, possible) = counters.entry(key).or_default();
                *acknowledged += i64::from(added.is_ok());
                *possible -= i64::from(added.is_err_and(|error| error.kind != ErrorKind::OutcomeUnknown));
            }
            // These only have to converge, and to leave no trace.
            9 if shared.starts_with(EXPIRING) => {
                drop(call(node, &shared, set("7", Expiry::At(node.wall_ms() + rng.u64(50..2_000)))).await)
            }
            10 => drop(call(node, &shared, Request::Delete { seen: None }).await),
            _ if rng.bool() => drop(call(node, &shared, Request::Add { delta: 1 }).await),
            _ => drop(call(node, &shared, set(unique, Expiry::Default)).await),
        }
    }

    async fn read_or_delete(&self, node: &Node, rng: &mut Rng) {
        let (deletes, count) = (rng.bool(), self.0.lock().singles.len());
        let latest = if rng.bool() { 20 } else { count };
        let at = rng.usize(count.saturating_sub(latest)..count.max(1));
        let Some((key, fate)) = self.0.lock().singles.get(at).cloned() else { return };
        let set_fate = |from: Fate, to: Fate| {
            self.0
                .lock()
                .singles
                .get_mut(at)
                .into_iter()
                .filter(|(_, fate)| *fate == from)
                .for_each(|(_, fate)| *fate = to);
        };
        if deletes {
            set_fate(Fate::Written, Fate::Open);
        }
        let answer = call(node, &key, if deletes { Request::Take } else { Request::Get }).await;
        if !matches!(answer, Ok(Response::Value(Some(_)) | Response::Written { previous: Some(_), .. })) {
            return;
        }
        if fate == Fate::Deleted(node.cluster().0) {
            self.0
                .lock()
                .violation
                .get_or_insert(Violation::new("no_return", format!("{key} is read after its deletion")));
        } else if deletes {
            set_fate(Fate::Open, Fate::Deleted(node.cluster().0));
        }
    }

    /// Applies the rules to the final values.
    pub(super) fn check(&self, values: &BTreeMap<String, Bytes>) -> Result<(), Violation> {
        let known = self.0.lock();
        known.violation.clone().map_or(Ok(()), Err)?;
        for (key, fate) in &known.singles {
            match (fate, values.get(key)) {
                (Fate::Deleted(_), Some(_)) => {
                    return Err(Violation::new("no_return", format!("{key} was deleted")));
                }
                (Fate::Written, None) => return Err(Violation::new("no_loss", format!("{key} was written"))),
                _ => {}
            }
        }
        for (key, (acknowledged, possible)) in &known.counters {
            let value = values.get(key).and_then(|value| slipring_service::integer(value)).unwrap_or(0);
            if !(acknowledged..=possible).contains(&&value) {
                return Err(Violation::new(
                    "counter",
                    format!("{key} is {value}, and not {acknowledged} to {possible}"),
                ));
            }
        }
        Ok(())
    }

    /// The number of keys that a deletion has seen.
    pub(super) fn deleted(&self) -> u64 {
        self.0.lock().singles.iter().filter(|(_, fate)| matches!(fate, Fate::Deleted(_))).count() as u64
    }
}

pub(super) async fn call(node: &Node, key: &str, request: Request) -> Result<Response, Error> {
    let bucket = node.bucket_named(BUCKET).ok_or_else(|| Error::unavailable("there is no such bucket"))?;
    node.call(&KV, bucket, key.to_owned().into(), request, CallOptions::default()).await
}

pub(super) fn set(value: &str, expiry: Expiry) -> Request {
    Request::Set {
        value: value.to_owned().into(),
        expiry,
        condition: Condition::Always,
        returns_previous: false,
        seen: None,
    }
}
