//! A client's watch of the counters that all clients raise, while their bucket splits.
//!
//! The rule: until the watch reports a conflict, each value of a counter is one above the last.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};
use slipring_node::{BucketWatch, Changed, Watch, Watched};

use crate::guest::{BUCKET, GuestClient};

pub(super) const PREFIX: &str = "count-";
/// The client cancels a read after this time, and so stays behind its shards.
const PATIENCE: Duration = Duration::from_millis(30);

#[derive(Default)]
pub(super) struct Watcher {
    source: Option<Source>,
    last_values: BTreeMap<Bytes, u64>,
}

enum Source {
    Plain(Box<Watch>),
    WithCursor(Box<BucketWatch>),
}

impl Watcher {
    /// Begins the watch, or reads one page. Returns the story of a gap or a duplicate.
    pub(super) async fn read(&mut self, client: &mut GuestClient) -> Result<(), String> {
        let changes = match self.next(client).await {
            Ok(changes) => changes,
            Err(error) if matches!(error.kind, ErrorKind::Unavailable | ErrorKind::Overloaded) => {
                return Ok(());
            }
            Err(error) if matches!(error.kind, ErrorKind::Conflict | ErrorKind::Invalid) => {
                client.journal.count("watches that ended", self.source.is_some().into());
                *self = Self::default();
                return Ok(());
            }
            Err(error) => return Err(format!("a watch has failed with {error:?}")),
        };
        for Changed { key, value, .. } in changes {
            let number = value.and_then(|value| str::from_utf8(&value).ok()?.parse().ok()).unwrap_or(0);
            if let Some(last) = self.last_values.insert(key.clone(), number).filter(|last| last + 1 != number)
            {
                return Err(format!("a watch has reported {number} after {last} for {key:?}"));
            }
            client.journal.count("counts watched", 1);
        }
        Ok(())
    }

    async fn next(&mut self, client: &mut GuestClient) -> Result<Vec<Changed>, Error> {
        let prefix = Bytes::from_static(PREFIX.as_bytes());
        let Some(source) = &mut self.source else {
            self.source = Some(match client.rng.bool() {
                true => Source::Plain(client.node.watch(BUCKET, Watched::prefix(prefix)).await?.into()),
                false => Source::WithCursor(client.node.watch_all(BUCKET, prefix, None).await?.into()),
            });
            return Ok(Vec::new());
        };
        let page = async {
            match source {
                Source::Plain(watch) => watch.next().await,
                Source::WithCursor(watch) => Ok(watch.next().await?.1),
            }
        };
        tokio::time::timeout(PATIENCE, page).await.unwrap_or(Ok(Vec::new()))
    }
}
