//! The keys of the bucket. Each value is one byte with its format, and then postcard.
//!
//! The root record predicts the revision of the shard after each write. A restore and a forced recovery both skip revisions, and
//! no other service writes here. So a wrong prediction shows that changes may be lost, before any request uses the records.
//!
//! Invariant: all replies with one era come from one history of the shard.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind};
use slipring_service::keyspace::{Header, Keyspace};

use crate::request::{Answer, Era, Reply};

const FORMAT: u8 = 1;

/// The name of a record.
#[derive(Clone, Copy)]
pub(crate) enum Key<'n> {
    Root,
    /// The names of all logs.
    Names,
    Head(&'n str),
    /// A tile, by its level and its index.
    Tile(&'n str, (u8, u64)),
    /// A bundle of entries, by its first index.
    Chunk(&'n str, u64),
    Note(&'n str),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Root {
    era: Era,
    revision: u64,
    appends: u64,
}

/// The records during one request.
pub(crate) struct Records<'k, 's> {
    keys: &'k Keyspace<'s>,
    changed: BTreeSet<Bytes>,
}

impl Key<'_> {
    fn bytes(self) -> Bytes {
        Bytes::from(match self {
            Self::Root => "root".to_owned(),
            Self::Names => "names".to_owned(),
            Self::Head(log) => format!("head/{log}"),
            Self::Tile(log, (level, index)) => format!("tile/{log}/{level}/{index}"),
            Self::Chunk(log, first) => format!("chunk/{log}/{first}"),
            Self::Note(name) => format!("note/{name}"),
        })
    }
}

impl<'k, 's> Records<'k, 's> {
    pub(crate) fn new(keys: &'k Keyspace<'s>) -> Self {
        Self { keys, changed: BTreeSet::new() }
    }

    pub(crate) fn read<T: DeserializeOwned>(&self, key: Key<'_>) -> Result<Option<T>, Error> {
        let Some(header) = self.keys.get(&key.bytes())? else { return Ok(None) };
        match header.value.split_first() {
            Some((&FORMAT, body)) => postcard::from_bytes(body).map(Some).map_err(|_| damaged()),
            Some((format, _)) if *format > FORMAT => Err(Error::unavailable(
                "a later release has written the audit logs; nothing was done: upgrade this node",
            )),
            _ => Err(damaged()),
        }
    }

    pub(crate) fn write(&mut self, key: Key<'_>, value: &impl Serialize) -> Result<(), Error> {
        let (key, value) = (
            key.bytes(),
            postcard::serialize_with_flavor(value, vec![FORMAT]).expect("records are plain data"),
        );
        self.keys.put(&key, Header { value: value.into(), ..Header::default() })?;
        self.changed.insert(key);
        Ok(())
    }

    /// Ends the request. If the era has ended, even a read becomes a write, so its reply waits for the commit of the new era.
    pub(crate) fn finish(mut self, answer: Answer, fresh_id: u64) -> Result<Reply, Error> {
        let (stored, revision) = (self.read::<Root>(Key::Root)?, self.keys.revision());
        let is_renewed = stored.is_some_and(|root| root.revision != revision);
        if self.changed.is_empty() && !is_renewed {
            let (era, appends) = stored.map(|root| (root.era, root.appends)).unzip();
            return Ok(Reply { answer, era, is_renewed, appends: appends.unwrap_or(0) });
        }
        let era = match stored {
            Some(root) if is_renewed => Era { id: fresh_id, number: root.era.number.saturating_add(1) },
            Some(root) => root.era,
            None => Era { id: fresh_id, number: 0 },
        };
        let appends =
            stored.map_or(0, |root| root.appends) + u64::from(matches!(answer, Answer::Appended(_)));
        // The root itself takes the last revision.
        self.write(Key::Root, &Root { era, revision: revision + self.changed.len() as u64 + 1, appends })?;
        Ok(Reply { answer, era: Some(era), is_renewed, appends })
    }
}

pub(crate) fn damaged() -> Error {
    let message = "a record of the audit logs is missing or malformed, as after an abandoned restore; nothing was done: \
                   restore their bucket again";
    Error::new(ErrorKind::Corrupt, message)
}
