//! The log `_cluster`: a copy of the layout's history, and the members as they come and go.
//!
//! The layout keeps only its latest changes. The first step copies those, and an entry marks each later gap.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use slipring_model::Error;
use slipring_ring::{Author, Layout, Record};

use crate::limits::INTERVAL;
use crate::metrics::{Incident, noted};
use crate::name::CLUSTER_LOG;
use crate::note::Note;
use crate::store::Store;

/// The interval at which the worker compares the epoch in its own memory.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The changes that a layout keeps. All releases agree on it.
const HISTORY_MAX: usize = 200;
/// The most characters of a text in an entry, so that the entry stays below its limit.
const TEXT_CHARS_MAX: usize = 3_000;

/// The part of the history that the log has.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Progress {
    cluster: String,
    /// The epoch of the layout from which the last entries came.
    epoch: u64,
    /// The epoch of the last change of a client. 0 if there was none.
    last_change: u64,
    /// The state of each member.
    members: BTreeMap<String, String>,
}

/// Runs on the leader of the bucket.
pub(crate) async fn follow(store: &Store) {
    let mut copied = None;
    loop {
        let epoch = Some(store.node.layout().epoch());
        if copied != epoch {
            copied = noted(catch_up(store).await);
        }
        tokio::time::sleep(if copied.is_some() { POLL_INTERVAL } else { INTERVAL }).await;
    }
}

/// Appends the changes that the log lacks. Returns the epoch up to which it has all.
pub(crate) async fn catch_up(store: &Store) -> Result<u64, Error> {
    let mut note = Note::<Progress>::read(store, format!("progress/{CLUSTER_LOG}")).await?;
    let layout = store.node.layout();
    let members =
        layout.nodes().iter().map(|(node, entry)| (node.to_string(), entry.role.state.word().to_owned()));
    let now = Progress { members: members.collect(), ..Progress::of(&layout) };
    let entries = entries(&note.value, &now, layout.history(), store.node.wall_ms());
    if !entries.is_empty() {
        note.append(store, CLUSTER_LOG, &entries, now).await?;
    }
    if entries.iter().any(|entry| entry.get("type").is_some_and(|kind| kind == "gap")) {
        Incident::Gap.note(CLUSTER_LOG);
    }
    Ok(layout.epoch())
}

impl Progress {
    fn of(layout: &Layout) -> Self {
        let last_change = layout.history().last().map_or(0, |record| record.epoch);
        Self { cluster: layout.cluster().to_string(), epoch: layout.epoch(), last_change, ..Self::default() }
    }
}

fn entries(before: &Progress, now: &Progress, history: &[Record], at_ms: u64) -> Vec<Value> {
    let (mut entries, start) = (Vec::new(), Progress::default());
    // A restore may bring the log to another cluster, with epochs of its own.
    let before = if before.cluster == now.cluster { before } else { &start };
    if now.epoch <= before.epoch {
        return entries;
    }
    let has_lost_some = match before.last_change {
        0 => history.len() >= HISTORY_MAX,
        last => history.first().is_some_and(|oldest| oldest.epoch > last),
    };
    if before.epoch == 0 {
        entries.push(json!({ "type": "begin", "cluster": now.cluster, "epoch": now.epoch, "at_ms": at_ms }));
    }
    if let Some(oldest) = history.first().filter(|_| has_lost_some) {
        entries
            .push(json!({ "type": "gap", "after": before.epoch, "until": oldest.epoch - 1, "at_ms": at_ms }));
    }
    entries.extend(history.iter().filter(|record| record.epoch > before.epoch).map(change));
    let gone =
        before.members.keys().filter(|node| !now.members.contains_key(*node)).map(|node| (node, "gone"));
    let changed = now.members.iter().filter(|(node, state)| before.members.get(*node) != Some(*state));
    for (node, state) in changed.map(|(node, state)| (node, state.as_str())).chain(gone) {
        entries.push(
            json!({ "type": "member", "node": node, "state": state, "epoch": now.epoch, "at_ms": at_ms }),
        );
    }
    entries
}

fn change(Record { epoch, author: Author { user, address, at_ms, change } }: &Record) -> Value {
    let [user, address, change] = [user, address, change].map(|text| format!("{text:.TEXT_CHARS_MAX$}"));
    json!({ "type": "change", "epoch": epoch, "at_ms": at_ms, "user": user, "address": address, "change": change })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(before: &Progress, epochs: std::ops::Range<u64>, members: &[&str]) -> (Vec<String>, Progress) {
        let author = Author {
            user: "ada".to_owned(),
            address: String::new(),
            at_ms: 1,
            change: "a change".to_owned(),
        };
        let history: Vec<_> = epochs.clone().map(|epoch| Record { epoch, author: author.clone() }).collect();
        let members = members.iter().map(|node| ((*node).to_owned(), "active".to_owned())).collect();
        let now =
            Progress { cluster: "c".to_owned(), epoch: epochs.end - 1, last_change: epochs.end - 1, members };
        let entries = entries(before, &now, &history, 1);
        (entries.iter().map(|entry| entry["type"].as_str().unwrap().to_owned()).collect(), now)
    }

    #[test]
    fn each_change_is_logged_once_and_a_gap_is_named() {
        let (first, progress) = kinds(&Progress::default(), 2..4, &["a"]);
        assert_eq!(first, ["begin", "change", "change", "member"]);
        assert_eq!(kinds(&progress, 2..4, &["a"]).0, [""; 0]);
        assert_eq!(kinds(&progress, 2..3, &[]).0, [""; 0], "a node with an older layout adds nothing");
        assert_eq!(kinds(&progress, 3..5, &["b"]).0, ["change", "member", "member"]);
        assert_eq!(kinds(&progress, 9..10, &["a"]).0, ["gap", "change"]);
        assert_eq!(kinds(&Progress::default(), 9..209, &[]).0[..3], ["begin", "gap", "change"]);
    }
}
