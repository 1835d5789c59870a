//! The state of an application beside one of its system logs.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use slipring_model::Error;

use crate::log::Log;
use crate::note::Note;

/// A value that changes by compare-and-set, perhaps together with an append. It checks no rights.
pub struct SystemNote<'l, T> {
    log: &'l Log,
    note: Note<T>,
}

impl<'l, T: Default + Serialize + DeserializeOwned> SystemNote<'l, T> {
    /// Reads a note of a [system log](crate::Logs::system_log). A missing note has the default value.
    ///
    /// # Errors
    /// `Unavailable`: the logs have no majority.
    pub async fn read(log: &'l Log, name: &str) -> Result<Self, Error> {
        assert!(log.is_own, "only the cluster has notes");
        Ok(Self { log, note: Note::read(&log.store, format!("{}/{name}", log.name)).await? })
    }

    /// The value that was read.
    pub fn value(&self) -> &T {
        &self.note.value
    }

    /// Writes the note, and appends an entry in the same step if there is one.
    ///
    /// # Errors
    /// `Conflict`: the note has changed since it was read. After `OutcomeUnknown`, both have happened or neither.
    pub async fn replace(mut self, value: T, entry: Option<Value>) -> Result<(), Error> {
        match entry {
            Some(entry) => self.note.append(&self.log.store, &self.log.name, &[entry], value).await,
            None => self.note.write(&self.log.store, value).await,
        }
    }
}
