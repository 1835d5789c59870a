//! The journals of the catalogs, as a source of the audit logs.

use std::sync::Arc;

use serde_json::json;
use slipring_catalog::{Action, Actor, Answer, Event, Request};
use slipring_logs::{Journal, JournalEntry, JournalPage, Journals};
use slipring_model::{BucketId, Error};
use slipring_tasks::Boxed;

use crate::catalog::Records;
use crate::error::wrong_answer;
use crate::host::BlobHost;
use crate::limits::TICK;

/// The most ticks that the deletion of a bucket waits for the audit log.
const DRAIN_TICKS_MAX: usize = 10;

impl Journals for BlobHost {
    fn of(self: Arc<Self>, bucket: BucketId) -> Option<Box<dyn Journal>> {
        self.buckets().iter().find(|(id, _)| *id == bucket)?;
        Some(Box::new(Records { host: self, bucket }))
    }
}

impl Journal for Records {
    fn open(&self, reader: u64) -> Boxed<'_, Result<u64, Error>> {
        Boxed::new(async move { Ok(page(self.ask(Request::OpenJournal { reader }).await?)?.revision) })
    }

    fn close(&self, reader: u64) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move { self.ask(Request::CloseJournal { reader }).await.map(drop) })
    }

    fn read(&self, after: u64, limit: u32) -> Boxed<'_, Result<JournalPage, Error>> {
        Boxed::new(async move { page(self.ask(Request::Events { after, limit }).await?) })
    }

    fn trim(&self, until: u64) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move { self.ask(Request::TrimJournal { until }).await.map(drop) })
    }
}

/// Gives the audit log time to copy the last changes. Tools delete a bucket right after its blobs, and the journal goes with it.
pub(crate) async fn drain(records: &Records) -> Result<(), Error> {
    for _ in 0..DRAIN_TICKS_MAX {
        if records.read(0, 1).await?.entries.is_empty() {
            break;
        }
        tokio::time::sleep(TICK).await;
    }
    Ok(())
}

fn page(answer: Answer) -> Result<JournalPage, Error> {
    let Answer::Events { revision, events } = answer else { return Err(wrong_answer()) };
    Ok(JournalPage { revision, entries: events.into_iter().map(entry).collect() })
}

fn entry(event: Event) -> JournalEntry {
    let action = match event.action {
        Action::Put => "put",
        Action::Delete => "delete",
        Action::Tag => "tag",
    };
    let mut fields = vec![
        ("type", json!(action)),
        ("at_ms", json!(event.at_ms)),
        ("bytes", json!(event.bytes)),
        ("root", json!(event.root)),
    ];
    let by = match event.actor {
        Some(Actor::Client { user, address }) => {
            fields.extend([("user", json!(user)), ("address", json!(address))]);
            "client"
        }
        Some(Actor::Library) => "library",
        Some(Actor::Lifecycle) => "lifecycle",
        Some(Actor::Restore) => "restore",
        None => "unknown",
    };
    fields.push(("by", json!(by)));
    JournalEntry { revision: event.revision, key: event.name, fields }
}
