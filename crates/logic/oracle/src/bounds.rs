//! The oracle's rules for a history that is known only from its clients.
//!
//! Each written value and each increment is unique, so a reply names the writes that its command saw. Without such a reply, a command
//! has seen at least the earlier acknowledged writes of its region, and at most those that began before it ended.

use std::collections::BTreeSet;

/// One unique write.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    /// The name of its member. It is empty in a string.
    pub member: String,
    /// The value, or the amount of the increment.
    pub value: String,
}

/// What a command does to its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Lists all items.
    Read,
    /// Overwrites a string or a member.
    Overwrite(Item),
    /// Adds to a string or a member.
    Increment(Item),
    /// Removes a member, or all that the replica holds.
    Remove(Option<String>),
    /// Deletes the key without reading it. Its replica held at least these items.
    Delete(BTreeSet<Item>),
    /// Sets a TTL that ends during the run.
    Expire,
    /// Sets a TTL that outlasts the run.
    Renew,
}

/// A command that may have had an effect.
#[derive(Clone, Debug)]
pub struct Event {
    /// What it does.
    pub intent: Intent,
    /// Its cluster. `None` for a read after all clusters have converged.
    pub region: Option<u128>,
    /// When it was sent.
    pub asked_ms: u64,
    /// `None` if its outcome is unknown.
    pub acked_ms: Option<u64>,
    /// The items that it has read, replaced or removed, if its reply lists them.
    pub saw: Option<BTreeSet<Item>>,
}

impl Event {
    fn precedes(&self, later: &Self) -> bool {
        let is_near = later.region.is_none() || later.region == self.region;
        is_near && self.acked_ms.is_some_and(|at_ms| at_ms < later.asked_ms)
    }

    fn may_precede(&self, later: &Self) -> bool {
        later.acked_ms.is_none_or(|at_ms| self.asked_ms <= at_ms)
    }

    fn item(&self) -> Option<&Item> {
        match &self.intent {
            Intent::Overwrite(item) | Intent::Increment(item) => Some(item),
            _ => None,
        }
    }

    fn has_seen(&self, item: &Item) -> bool {
        self.saw.as_ref().is_some_and(|items| items.contains(item))
    }

    /// Whether a later read must miss the item because of this command.
    fn has_removed(&self, item: &Item) -> bool {
        match &self.intent {
            Intent::Read => false,
            Intent::Delete(held) => held.contains(item),
            _ => self.has_seen(item),
        }
    }

    /// Whether this command can explain that the item of a write is gone.
    fn may_remove(&self, write: &Self, item: &Item) -> bool {
        match &self.intent {
            Intent::Overwrite(own) => {
                own.member == item.member && own != item && !self.precedes(write) && !write.has_seen(own)
            }
            Intent::Remove(Some(member)) if *member != item.member => false,
            // The removal of a string can also win by its timestamp.
            Intent::Remove(_) | Intent::Delete(_)
                if item.member.is_empty() && matches!(write.intent, Intent::Overwrite(_)) =>
            {
                !self.precedes(write)
            }
            Intent::Remove(_) | Intent::Delete(_) => {
                self.has_seen(item) || self.saw.is_none() && write.may_precede(self)
            }
            _ => false,
        }
    }
}

/// Judges every read among the commands of one key.
///
/// # Errors
/// The first item that is lost, has returned, or was never written.
pub fn check(events: &[Event]) -> Result<(), String> {
    for read in events.iter().filter(|event| event.intent == Intent::Read) {
        let Some(found) = &read.saw else { continue };
        let possible = || events.iter().filter(|event| event.may_precede(read));
        let certain = || events.iter().filter(|event| event.precedes(read));
        for item in found {
            if !possible().any(|write| write.item() == Some(item)) {
                return Err(format!("{item:?} was never written, but is read at {}", read.asked_ms));
            }
            if let Some(removal) = certain().find(|event| event.has_removed(item)) {
                return Err(format!(
                    "{item:?} was removed at {}, but is read at {}",
                    removal.asked_ms, read.asked_ms
                ));
            }
        }
        let is_renewed =
            |ttl: &Event| certain().any(|event| event.intent == Intent::Renew && ttl.precedes(event));
        if possible().any(|event| event.intent == Intent::Expire && !is_renewed(event)) {
            continue;
        }
        for write in certain() {
            if let Some(item) = write.item()
                && !found.contains(item)
                && !possible().any(|event| event.may_remove(write, item))
            {
                return Err(format!(
                    "{item:?} was written at {}, but is missing at {}",
                    write.asked_ms, read.asked_ms
                ));
            }
        }
    }
    Ok(())
}

/// Judges the reads of one string in a sloppy bucket. Any read may be stale until the replicas have converged. Then the latest write or
/// deletion counts, by clocks that differ by at most `skew_ms`.
///
/// # Errors
/// The first value that is lost, has returned, or was never written.
pub fn check_by_clock(events: &[Event], skew_ms: u64) -> Result<(), String> {
    let changes = || events.iter().filter(|event| event.intent != Intent::Read);
    let acked = || changes().filter(|change| change.acked_ms.is_some());
    let successor = |change: &Event| {
        let latest_stamp_ms = change.acked_ms? + skew_ms;
        acked().find(|later| latest_stamp_ms < later.asked_ms)
    };
    for read in events.iter().filter(|event| event.intent == Intent::Read) {
        let Some(found) = &read.saw else { continue };
        let has_converged = read.region.is_none();
        for item in found {
            let Some(write) = changes().find(|write| write.item() == Some(item) && write.may_precede(read))
            else {
                return Err(format!("{item:?} was never written, but is read at {}", read.asked_ms));
            };
            if has_converged && let Some(later) = successor(write) {
                return Err(format!(
                    "{item:?} was removed at {}, but is read at {}",
                    later.asked_ms, read.asked_ms
                ));
            }
        }
        let may_be_deleted = changes().any(|change| change.item().is_none() && successor(change).is_none());
        if has_converged && found.is_empty() && !may_be_deleted && acked().next().is_some() {
            return Err(format!("the last write is missing at {}", read.asked_ms));
        }
    }
    Ok(())
}
