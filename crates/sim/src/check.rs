//! The rules for every run, one in each file.

pub mod convergence;
pub mod counters;
pub(crate) mod cycles;
pub mod expiry;
pub mod layout;
pub mod linearizable;
pub mod no_broken_answer;
pub mod no_late_write;
pub mod no_lost_sibling;
pub mod no_lost_write;
pub mod no_phantom;
pub mod no_resurrection;
pub mod observation;
pub mod raft;
pub mod sessions;
pub(crate) mod shards;
pub mod spans;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{BucketKind, Operation};
use crate::violation::Violation;

pub use observation::{Observation, Observations};
use spans::Spans;

/// The facts about a run that the rules need beside its history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// The furthest two wall clocks were ever apart, in milliseconds.
    pub skew_ms: u64,
    /// How much longer than that a value may last at any time, because nodes read other clocks with an error.
    pub reading_error_ms: u64,
    /// How much too early a node may read its own wall clock. That stands still during a tick of the world, unlike its timers.
    pub rounding_ms: u64,
    /// How far clocks jumped back. Values may last this much longer while such a clock is not outvoted.
    pub jump_back_ms: u64,
    /// When some host reached too few right clocks to outvote a wrong one, in simulated milliseconds.
    pub outvoted_by_few: Spans,
    /// How many hosts lost data that they had not synced.
    pub hosts_that_lost_power: usize,
    /// Whether buckets of majorities had fewer than three copies at some time.
    pub is_thin: bool,
    /// Buckets of which acknowledged writes may be lost, because only lost nodes had them.
    pub lossy: BTreeSet<BucketKind>,
}

/// Which reads of a bucket must see the writes acknowledged before them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fresh {
    /// Each one.
    Always,
    /// Those after the replicas have repaired each other.
    AtLast,
    /// None.
    Never,
}

impl Terms {
    /// The promise of a bucket to its readers in this run.
    #[must_use]
    pub fn fresh(&self, bucket: BucketKind) -> Fresh {
        if self.lossy.contains(&bucket) {
            return Fresh::Never;
        }
        match (bucket, self.hosts_that_lost_power) {
            (BucketKind::Cache, _) => Fresh::Never,
            (BucketKind::Fsync, _) | (_, 0) => Fresh::Always,
            (BucketKind::Buffered | BucketKind::Siblings, 1) if !self.is_thin => Fresh::AtLast,
            (BucketKind::Buffered | BucketKind::Siblings | BucketKind::Single, _) => Fresh::Never,
        }
    }

    /// How long after its time an operation may see a value, if it takes place in `from..=to`.
    fn late_ms(&self, from: u64, to: u64) -> u64 {
        let jump_back_ms = if self.outvoted_by_few.touch(from, to) { self.jump_back_ms } else { 0 };
        self.skew_ms + self.reading_error_ms + self.rounding_ms + jump_back_ms
    }

    pub(crate) fn must_be_fresh(&self, read: &Operation) -> bool {
        match self.fresh(read.bucket) {
            Fresh::Always => true,
            Fresh::AtLast => read.is_final,
            Fresh::Never => false,
        }
    }
}

/// How many cases the rules had to judge, by kind.
pub type Coverage = Vec<(&'static str, u64)>;

/// Applies every rule about histories.
///
/// # Errors
/// The first broken one.
pub fn check(operations: &[Operation], terms: &Terms) -> Result<Coverage, Violation> {
    no_broken_answer::check(operations)?;
    no_phantom::check(operations)?;
    no_lost_write::check(operations, terms)?;
    no_late_write::check(operations, terms)?;
    counters::check(operations, terms)?;
    no_lost_sibling::check(operations, terms)?;
    no_resurrection::check(operations, terms)?;
    expiry::check(operations, terms)?;
    sessions::check(operations, terms)?;
    let decided = linearizable::check(operations, terms)?;
    Ok(vec![("keys linearizable", decided.keys), ("keys undecided", decided.undecided)])
}

/// Applies every rule about the layouts of hosts and their views of the layout group.
///
/// # Errors
/// The first broken one.
pub fn check_layouts(observations: &Observations) -> Result<(), Violation> {
    layout::check(observations.all())?;
    raft::check(observations.all())
}

/// The operations of each key.
fn by_key<'h>(
    operations: impl IntoIterator<Item = &'h Operation>,
) -> BTreeMap<(BucketKind, &'h str), Vec<&'h Operation>> {
    let mut keys: BTreeMap<_, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        keys.entry((operation.bucket, operation.key.as_str())).or_default().push(operation);
    }
    keys
}

#[cfg(test)]
pub(crate) mod samples {
    use crate::history::{Action, BucketKind, Operation, Outcome};

    /// An operation on one key of the fsync bucket, begun and ended at these times.
    pub(crate) fn operation(action: Action, start_ms: u64, end: Option<(u64, Outcome)>) -> Operation {
        let (bucket, key, client) = (BucketKind::Fsync, "k".to_owned(), "c".to_owned());
        Operation { bucket, key, client, action, start_ms, end, is_final: false }
    }

    pub(crate) fn by(client: &str, operation: Operation) -> Operation {
        Operation { client: client.to_owned(), ..operation }
    }

    pub(crate) fn set(value: &str, start_ms: u64, end: Option<(u64, Outcome)>) -> Operation {
        operation(Action::Set { value: value.to_owned(), expires_at: None }, start_ms, end)
    }

    pub(crate) fn get(value: Option<&str>, start_ms: u64, end_ms: u64) -> Operation {
        operation(Action::Get, start_ms, Some((end_ms, Outcome::Found(value.map(str::to_owned)))))
    }

    pub(crate) fn acked(at: u64) -> Option<(u64, Outcome)> {
        Some((at, Outcome::Written))
    }

    pub(crate) fn unknown(at: u64) -> Option<(u64, Outcome)> {
        Some((at, Outcome::Unknown(String::new())))
    }

    pub(crate) fn refused(at: u64) -> Option<(u64, Outcome)> {
        Some((at, Outcome::Refused(String::new())))
    }
}
