//! The latest changes of the layout that clients have asked for.

use serde::{Deserialize, Serialize};

use super::Layout;

/// The most changes in the history. All nodes must agree on it.
const RECORDS_MAX: usize = 200;
/// The most flushes among them, so that a client that may only flush cannot push the changes of administrators out.
const FLUSHES_MAX: usize = 50;
/// The first word in the description of a flush.
const FLUSH: &str = "flush ";
/// The first words of the other changes after which clients miss data. Earlier releases have stored only these words.
const REPLACEMENTS: [&str; 5] =
    ["delete bucket ", "swap databases ", "restore bucket ", "rewind ", "undo the rewind"];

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

impl Author {
    /// Whether the change has deleted or replaced the keys of a database.
    #[must_use]
    pub fn replaces_data(&self) -> bool {
        self.is_flush() || REPLACEMENTS.iter().any(|words| self.change.starts_with(words))
    }

    fn is_flush(&self) -> bool {
        self.change.starts_with(FLUSH)
    }
}

/// Adds a change to the history, if it has raised the epoch.
pub(super) fn note(layout: &mut Layout, author: &Author, epoch_before: u64) {
    if layout.epoch == epoch_before {
        return;
    }
    let is_flush = |record: &Record| record.author.is_flush();
    if author.is_flush()
        && layout.history.iter().filter(|record| is_flush(record)).count() >= FLUSHES_MAX
        && let Some(oldest) = layout.history.iter().position(is_flush)
    {
        layout.history.remove(oldest);
    }
    if layout.history.len() >= RECORDS_MAX {
        layout.history.remove(0);
    }
    layout.history.push(Record { epoch: layout.epoch, author: author.clone() });
}

#[cfg(test)]
mod tests {
    use slipring_model::ClusterId;

    use super::*;
    use crate::layout::tests::{entry, node};

    #[test]
    fn flushes_push_no_other_change_out() {
        let mut layout = Layout::found(ClusterId::default(), 4, (node(1), entry(1, "")));
        let changes = std::iter::once("create user ada").chain(["flush database 0"; RECORDS_MAX]);
        for (at_ms, change) in (0..).zip(changes) {
            let author = Author { user: String::new(), address: String::new(), at_ms, change: change.into() };
            layout.epoch += 1;
            note(&mut layout, &author, 0);
        }
        let (first, flushes) = layout.history.split_first().expect("a record");
        assert!(!first.author.replaces_data() && flushes.iter().all(|flush| flush.author.replaces_data()));
        assert_eq!(flushes.len(), FLUSHES_MAX);
        assert_eq!(flushes.last().map(|flush| flush.author.at_ms), Some(RECORDS_MAX as u64));
    }
}
