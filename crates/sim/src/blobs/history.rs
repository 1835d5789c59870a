//! The changes of each name, and the rule for reads.
//!
//! A read returns all bytes of one version, or no blob after a deletion. That change must not have been refused, and no acknowledged
//! change may lie wholly between it and the read.

use bytes::Bytes;
use parking_lot::Mutex;

use crate::violation::Violation;

#[derive(Default)]
pub(super) struct History(Mutex<State>);

#[derive(Default)]
struct State {
    /// Counts the events, which one thread runs in the order of their times.
    clock: u64,
    changes: Vec<Change>,
    violation: Option<Violation>,
}

struct Change {
    name: u8,
    /// `None` for a deletion.
    content: Option<Bytes>,
    began: u64,
    /// `u64::MAX` while the outcome is unknown.
    acknowledged: u64,
    is_refused: bool,
}

impl History {
    pub(super) fn now(&self) -> u64 {
        let mut state = self.0.lock();
        state.clock += 1;
        state.clock
    }

    /// Returns the number of the change.
    pub(super) fn begin(&self, name: u8, content: Option<Bytes>) -> usize {
        let (began, mut state) = (self.now(), self.0.lock());
        state.changes.push(Change { name, content, began, acknowledged: u64::MAX, is_refused: false });
        state.changes.len() - 1
    }

    pub(super) fn end(&self, change: usize, is_done: bool) {
        let now = self.now();
        if let Some(change) = self.0.lock().changes.get_mut(change) {
            (change.acknowledged, change.is_refused) = (if is_done { now } else { u64::MAX }, !is_done);
        }
    }

    /// Judges a read that began at a time, and skipped some bytes.
    pub(super) fn read(&self, (name, began): (u8, u64), skipped: usize, found: Option<&[u8]>) {
        let state = self.0.lock();
        let own = || state.changes.iter().filter(|change| change.name == name && !change.is_refused);
        let is_replaced = |at: u64| own().any(|later| later.began > at && later.acknowledged < began);
        let matches = |change: &Change| {
            change.content.as_ref().map(|content| content.get(skipped..).unwrap_or_default()) == found
        };
        let rule = match own().filter(|change| matches(change)).map(|change| change.acknowledged).max() {
            Some(at) if !is_replaced(at) => return,
            None if found.is_some() => "no_wrong_byte",
            None if !is_replaced(0) => return,
            _ => "no_lost_blob",
        };
        drop(state);
        self.fail(
            rule,
            format!(
                "a read of blob {name} from byte {skipped} on has returned {:?} bytes",
                found.map(<[u8]>::len)
            ),
        );
    }

    /// Judges the writes in the audit log, each with its name and size. It must have each acknowledged write, and no refused one.
    pub(super) fn check_logged(&self, mut logged: Vec<(u8, usize)>) -> Result<(), String> {
        let state = self.0.lock();
        let mut writes: Vec<_> = state.changes.iter().filter(|change| !change.is_refused).collect();
        writes.sort_by_key(|change| change.acknowledged);
        for change in writes {
            let Some(content) = &change.content else { continue };
            let write = (change.name, content.len());
            match logged.iter().position(|entry| *entry == write) {
                Some(index) => _ = logged.swap_remove(index),
                None if change.acknowledged == u64::MAX => {}
                None => return Err(format!("the log lacks the write {write:?}")),
            }
        }
        if logged.is_empty() { Ok(()) } else { Err(format!("the log has too many writes: {logged:?}")) }
    }

    pub(super) fn fail(&self, rule: &'static str, story: String) {
        self.0.lock().violation.get_or_insert(Violation::new(rule, story));
    }

    pub(super) fn check(&self) -> Result<(), Violation> {
        self.0.lock().violation.clone().map_or(Ok(()), Err)
    }

    pub(super) fn events(&self) -> usize {
        self.0.lock().clock as usize
    }
}
