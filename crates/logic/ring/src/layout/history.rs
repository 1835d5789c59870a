//! The latest changes of the layout that clients have asked for.

use serde::{Deserialize, Serialize};

use super::Layout;

/// The most changes in the history. All nodes must agree on it.
const RECORDS_MAX: usize = 200;

/// The client that has asked for a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// The name of its user.
    pub user: String,
    /// Its address.
    pub address: String,
    /// The time of the request, in Unix milliseconds.
    pub at_ms: u64,
    /// The change, described for people. Contains no secrets.
    pub change: String,
}

/// A change that was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The epoch of the layout since the change.
    pub epoch: u64,
    /// The client.
    pub author: Author,
}

/// Adds a change to the history, if it has raised the epoch.
pub(super) fn note(layout: &mut Layout, author: &Author, epoch_before: u64) {
    if layout.epoch == epoch_before {
        return;
    }
    if layout.history.len() >= RECORDS_MAX {
        layout.history.remove(0);
    }
    layout.history.push(Record { epoch: layout.epoch, author: author.clone() });
}
