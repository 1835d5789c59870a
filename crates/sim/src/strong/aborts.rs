//! Aborts: a client watches a key that no other client knows, while keys around it are deleted or expire.
//!
//! Rule: its transaction aborts exactly if the client has itself created and deleted that key since the watch began.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_kv::{Condition, Expiry, KV, Request};
use slipring_model::{Error, ErrorKind};
use slipring_node::CallOptions;

use crate::guest::{BUCKET, GuestClient};
use crate::violation::Violation;

/// The beginning of the error by which a leader admits that its log is too short.
const UNPROVEN: &str = "the log no longer shows";

/// The watched transactions of one run.
pub(super) struct Aborts {
    /// Whether a log may lack a watched revision, because it is short or has begun again.
    may_lack_proof: bool,
    next: AtomicU64,
    /// The first broken rule, and its time.
    broken: Mutex<Option<(u64, Violation)>>,
}

impl Aborts {
    pub(super) fn new(may_lack_proof: bool) -> Self {
        Self { may_lack_proof, next: AtomicU64::new(0), broken: Mutex::default() }
    }

    /// Watches a key for up to `longest_ms`, and judges the outcome. An error shows nothing about the rule.
    pub(super) async fn watch_one(&self, client: &mut GuestClient, longest_ms: u64) -> Result<(), Error> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let key = Bytes::from(format!("watched-{{{number}}}"));
        if client.rng.bool() {
            let expired = Request::Set {
                value: "expired".into(),
                expiry: Expiry::At(1),
                condition: Condition::Always,
                returns_previous: false,
                seen: None,
            };
            client.node.call(&KV, BUCKET, key.clone(), expired, CallOptions::default()).await?;
        }
        let revision = client.node.revision(BUCKET, &key).await?;
        let must_abort = client.rng.u8(..3) == 0;
        let deleted = if must_abort { key.clone() } else { format!("neighbour-{{{number}}}").into() };
        for request in [Request::set("brief".into()), Request::Delete { seen: None }] {
            client.node.call(&KV, BUCKET, deleted.clone(), request, CallOptions::default()).await?;
        }
        tokio::time::sleep(Duration::from_millis(client.rng.u64(..longest_ms))).await;

        let mut transaction = client.node.transaction(BUCKET);
        transaction.unless_changed(key.clone(), revision);
        // Reads and writes run in separate turns.
        let request = if client.rng.bool() { Request::Get } else { Request::Take };
        drop(transaction.add(&KV, key.clone(), request));
        let outcome = transaction.commit().await;
        if let Err(error) = &outcome
            && (error.kind != ErrorKind::Conflict
                || self.may_lack_proof && error.message.starts_with(UNPROVEN))
        {
            return outcome;
        }
        client.journal.count("watched transactions checked", 1);
        if outcome.is_err() != must_abort {
            let now_ms = client.journal.now_ms();
            let rule = if must_abort { "missed_abort" } else { "false_abort" };
            let story = format!(
                "{} watched {key:?} from revision {revision}, and got {outcome:?} at {now_ms}",
                client.name
            );
            self.broken.lock().get_or_insert((now_ms, Violation::new(rule, story)));
        }
        Ok(())
    }

    /// Fails if the rule was broken before this time.
    pub(super) fn check(&self, until_ms: u64) -> Result<(), Violation> {
        let broken = self.broken.lock().take().filter(|(at_ms, _)| *at_ms < until_ms);
        broken.map_or(Ok(()), |(_, violation)| Err(violation))
    }
}
