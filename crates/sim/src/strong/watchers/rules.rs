//! The rules for watchers: a stream has each acknowledged write once, in the order of real time, and no refused one. All
//! streams of a shard have the same change at each revision that they cover.
//!
//! Source: the guarantees of etcd's watch: ordered, unique, reliable, resumable.

use std::collections::BTreeMap;

use slipring_model::Position;
use slipring_node::Changed;

use crate::history::{Action, Operation};

/// Changes of a shard that a watcher received without a break.
#[derive(Clone)]
pub(super) struct Stream {
    shard: u8,
    /// The revision after which it begins.
    first: u64,
    /// It covers the writes that began after this time.
    opened_ms: u64,
    /// It covers the writes that were acknowledged before this time.
    complete_ms: u64,
    pages: Vec<Page>,
}

#[derive(Clone)]
struct Page {
    at_ms: u64,
    changes: Vec<Changed>,
    /// The revision up to which the watch claims to have returned all changes.
    revision: u64,
}

impl Stream {
    pub(super) fn new(shard: u8, first: u64, opened_ms: u64) -> Self {
        Self { shard, first, opened_ms, complete_ms: 0, pages: Vec::new() }
    }

    pub(super) fn revision(&self) -> u64 {
        self.pages.last().map_or(self.first, |page| page.revision)
    }

    pub(super) fn receive(&mut self, changes: Vec<Changed>, revision: u64, at_ms: u64) {
        self.pages.push(Page { at_ms, changes, revision });
    }

    /// Notes that the shard had reached at most this revision at this time. Returns whether the stream has come so far.
    pub(super) fn complete(&mut self, revision: u64, at_ms: u64) -> bool {
        let is_complete = self.revision() >= revision;
        if is_complete {
            self.complete_ms = at_ms;
        }
        is_complete
    }

    /// The stream as it was before this time.
    pub(super) fn before(&self, until_ms: u64) -> Self {
        let pages: Vec<Page> = self.pages.iter().filter(|page| page.at_ms < until_ms).cloned().collect();
        let is_unchanged = pages.len() == self.pages.len() && self.complete_ms < until_ms;
        Self { pages, complete_ms: if is_unchanged { self.complete_ms } else { 0 }, ..*self }
    }

    fn changes(&self) -> impl Iterator<Item = &Changed> {
        self.pages.iter().flat_map(|page| &page.changes)
    }
}

/// Checks the streams of all shards against each other and against the history.
pub(super) fn check(streams: &[Stream], operations: &[Operation], shards: u8) -> Result<(), String> {
    let mut known: BTreeMap<(u8, u64), &Changed> = BTreeMap::new();
    for stream in streams {
        check_order(stream)?;
        check_writes(stream, operations, shards)?;
        known.extend(stream.changes().map(|change| ((stream.shard, change.revision), change)));
    }
    for stream in streams {
        let own: BTreeMap<u64, &Changed> = stream.changes().map(|change| (change.revision, change)).collect();
        let covered = known.range((stream.shard, stream.first + 1)..(stream.shard, stream.revision() + 1));
        for ((shard, revision), change) in covered {
            if own.get(revision) != Some(change) {
                return Err(format!("shard {shard} has {change:?}, but a stream {:?}", own.get(revision)));
            }
        }
    }
    Ok(())
}

fn check_order(stream: &Stream) -> Result<(), String> {
    let mut last = stream.first;
    for Page { at_ms, changes, revision } in &stream.pages {
        for change in changes {
            if change.revision <= last {
                return Err(format!("at {at_ms} {change:?} came after revision {last}"));
            }
            last = change.revision;
        }
        if *revision < last {
            return Err(format!("at {at_ms} a watch went back from revision {last} to {revision}"));
        }
        last = *revision;
    }
    Ok(())
}

fn check_writes(stream: &Stream, operations: &[Operation], shards: u8) -> Result<(), String> {
    let writes = operations.iter().filter_map(|write| Some((write.action.value()?.as_bytes(), write)));
    let writes: BTreeMap<&[u8], &Operation> = writes.collect();
    let mut missing = writes.clone();
    // The stream has a write that began at this time, so it must have all that were acknowledged earlier.
    let mut reached_ms = 0;
    for change in stream.changes() {
        let Some((value, write)) = change.value.as_deref().and_then(|value| writes.get_key_value(value))
        else {
            continue;
        };
        let wrong = match missing.remove(value) {
            None => "came twice",
            Some(_) if !write.may_have_written() || change.key != write.key => "was not written",
            Some(_) if write.latest_effect_ms() < reached_ms => "came after a later write",
            Some(_) => {
                reached_ms = reached_ms.max(write.start_ms);
                continue;
            }
        };
        return Err(format!("{change:?} {wrong}: {}", write.describe()));
    }
    let is_covered = |write: &&&Operation| {
        // The write of a value that is past its time is a deletion.
        !matches!(write.action, Action::Set { expires_at: Some(_), .. })
            && Position::of(write.key.as_bytes()).shard(shards) == stream.shard
            && write.start_ms > stream.opened_ms
            && write.latest_effect_ms() < reached_ms.max(stream.complete_ms)
    };
    missing
        .values()
        .find(is_covered)
        .map_or(Ok(()), |write| Err(format!("a stream lacks: {}", write.describe())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::samples::{acked, refused, set, unknown};

    /// A complete stream with these values at these revisions.
    fn stream(changes: &[(u64, &'static str)]) -> Stream {
        let change = |(revision, value): &(u64, &str)| {
            let json = serde_json::json!({ "key": "k", "value": value, "revision": revision });
            serde_json::from_value(json).expect("a change")
        };
        let mut stream = Stream::new(0, 0, 0);
        stream.receive(changes.iter().map(change).collect(), 9, 90);
        assert!(stream.complete(9, 100) && !stream.complete(10, 110));
        stream
    }

    fn is_kept(streams: &[&[(u64, &'static str)]]) -> bool {
        let history = [
            set("a", 1, acked(5)),
            set("b", 10, acked(15)),
            set("c", 20, unknown(25)),
            set("d", 30, refused(35)),
        ];
        check(&streams.iter().map(|changes| stream(changes)).collect::<Vec<_>>(), &history, 1).is_ok()
    }

    #[test]
    fn stream_has_each_acknowledged_write_once_in_order() {
        assert!(is_kept(&[&[(1, "a"), (2, "b")]]) && is_kept(&[&[(1, "a"), (2, "b"), (3, "c")]]));
        assert!(!is_kept(&[&[(1, "a")]]) && !is_kept(&[&[(2, "b")]]), "a gap");
        assert!(!is_kept(&[&[(1, "a"), (2, "b"), (3, "b")]]), "a duplicate");
        assert!(!is_kept(&[&[(1, "b"), (2, "a")]]), "against real time");
        assert!(!is_kept(&[&[(2, "a"), (1, "b")]]), "against the revisions");
        assert!(!is_kept(&[&[(1, "a"), (2, "b"), (3, "d")]]), "a refused write");
    }

    #[test]
    fn streams_agree_on_unknown_writes() {
        assert!(!is_kept(&[&[(1, "a"), (2, "b")], &[(1, "a"), (2, "b"), (3, "c")]]));
    }
}
