//! For tests: a small machine, and groups on nodes that are connected in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use redb::Database;
use redb::backends::InMemoryBackend;
use serde::{Deserialize, Serialize};
use slipring_model::NodeId;

use crate::engine::courier::{Courier, CourierError};
use crate::engine::group::{Group, Settings};
use crate::engine::machine::Machine;
use crate::engine::messages::group_of;
use crate::engine::store::Store;

pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// Keeps all notes in their order. The lines that it shows outlive it.
#[derive(Clone, Default)]
pub(crate) struct Notes {
    lines: Vec<String>,
    pub(crate) shown: Arc<Mutex<Vec<String>>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Note {
    Plain(String),
    /// Refused if its text is there already.
    Unique(String),
}

impl Machine for Notes {
    type Command = Note;
    type Outcome = Result<usize, String>;
    type Snapshot = Vec<String>;

    const IS_STORED_PER_BATCH: bool = false;

    fn apply(&mut self, _index: u64, note: Note) -> Self::Outcome {
        let (Note::Plain(line) | Note::Unique(line)) = note;
        self.lines.push(line);
        Ok(self.lines.len())
    }

    fn snapshot(&self) -> Vec<String> {
        self.lines.clone()
    }

    fn install(&mut self, snapshot: Vec<String>) {
        self.lines = snapshot;
    }

    fn publish(&mut self) {
        self.shown.lock().clone_from(&self.lines);
    }

    fn is_guarded(note: &Note) -> bool {
        matches!(note, Note::Unique(_))
    }

    fn check(&self, note: &Note) -> Result<(), Self::Outcome> {
        match note {
            Note::Unique(line) if self.lines.contains(line) => Err(Err(format!("{line} is there"))),
            _ => Ok(()),
        }
    }
}

pub(crate) fn plain(line: &str) -> Note {
    Note::Plain(line.to_owned())
}

pub(crate) fn node(number: u64) -> NodeId {
    NodeId([number as u8; 32])
}

pub(crate) fn database() -> Arc<Database> {
    Arc::new(Database::builder().create_with_backend(InMemoryBackend::new()).expect("a database"))
}

/// The groups of all nodes, by node and name.
#[derive(Clone, Default)]
pub(crate) struct Network(Arc<Mutex<BTreeMap<(NodeId, String), Arc<Group<Notes>>>>>);

impl Network {
    /// Starts a member that others can reach, and returns it with the lines that it shows.
    pub(crate) async fn start(
        &self,
        database: &Arc<Database>,
        name: &str,
        number: u64,
        courier: Arc<dyn Courier>,
    ) -> (Arc<Group<Notes>>, Arc<Mutex<Vec<String>>>) {
        let notes = Notes::default();
        let shown = Arc::clone(&notes.shown);
        let settings = Settings { snapshot_every: 20, seed: number, ..Settings::default() };
        let store = Store::new(Arc::clone(database), name);
        let group = Group::resume(store, notes, settings, (node(number), number), courier).await;
        let group = Arc::new(group.expect("it starts"));
        self.0.lock().insert((node(number), name.to_owned()), Arc::clone(&group));
        (group, shown)
    }

    pub(crate) fn remove(&self, name: &str, number: u64) -> Option<Arc<Group<Notes>>> {
        self.0.lock().remove(&(node(number), name.to_owned()))
    }
}

impl Courier for Network {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CourierError>> {
        let name = group_of(&request).expect("a request names its group");
        let group = self.0.lock().get(&(to, name)).cloned();
        async move {
            let group = group.ok_or(CourierError::NotSent)?;
            group.answer(request).await.map_err(|error| CourierError::Refused(error.to_string()))
        }
        .boxed()
    }
}

/// Waits until `condition` is true.
pub(crate) async fn until(reason: &str, condition: impl Fn() -> bool) {
    for _ in 0..1_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("never happened: {reason}");
}
