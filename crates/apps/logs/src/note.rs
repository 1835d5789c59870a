//! Notes: the state of a worker, as JSON beside the logs.
//!
//! A note changes by compare-and-set, together with the entries that it describes. So two workers, or two attempts of one, never
//! write an entry twice.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use slipring_logstore::tlog::bundle;
use slipring_logstore::{Answer, Era, NoteChange, Request};
use slipring_model::{Error, ErrorKind};

use crate::name::invalid;
use crate::store::{Store, wrong_answer};

/// A note as it was last read or written. A missing note has the default value.
pub(crate) struct Note<T> {
    pub(crate) value: T,
    /// The era of the last reply.
    pub(crate) era: Option<Era>,
    name: String,
    stored: Bytes,
}

impl<T: Default + Serialize + DeserializeOwned> Note<T> {
    pub(crate) async fn read(store: &Store, name: String) -> Result<Self, Error> {
        let reply = store.call(Request::ReadNote(name.clone())).await?;
        let Answer::Bytes(stored) = reply.answer else { return Err(wrong_answer()) };
        let value = if stored.is_empty() { Ok(T::default()) } else { serde_json::from_slice(&stored) };
        let unreadable = |_| {
            Error::unavailable(format!(
                "this release cannot read the note \"{name}\" of the logs: upgrade it"
            ))
        };
        Ok(Self { value: value.map_err(unreadable)?, era: reply.era, name, stored })
    }

    /// Fails with `Conflict` if the note has changed since it was read.
    pub(crate) async fn write(&mut self, store: &Store, value: T) -> Result<(), Error> {
        self.change(store, value, Request::ChangeNote).await
    }

    /// As [`Note::write`], and appends entries in the same step.
    pub(crate) async fn append(
        &mut self,
        store: &Store,
        log: &str,
        entries: &[Value],
        value: T,
    ) -> Result<(), Error> {
        let mut packed = Vec::new();
        entries
            .iter()
            .try_for_each(|entry| bundle::push(&mut packed, entry.to_string().as_bytes()))
            .map_err(invalid)?;
        self.change(store, value, |note| Request::Append {
            log: log.to_owned(),
            bundle: packed.into(),
            note: Some(note),
        })
        .await?;
        store.metrics.appended.inc_by(entries.len() as u64);
        Ok(())
    }

    async fn change(
        &mut self,
        store: &Store,
        value: T,
        request: impl FnOnce(NoteChange) -> Request,
    ) -> Result<(), Error> {
        let after = Bytes::from(serde_json::to_vec(&value).expect("notes are plain data"));
        let change =
            NoteChange { name: self.name.clone(), before: self.stored.clone(), after: after.clone() };
        let reply = store.call(request(change)).await?;
        if reply.answer == Answer::Outdated {
            return Err(Error::new(
                ErrorKind::Conflict,
                "another request came first; nothing was done: try again",
            ));
        }
        (self.value, self.stored, self.era) = (value, after, reply.era);
        Ok(())
    }
}
