//! The counts of an import or an export, and the keys that it could not take.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};
use slipring_interchange::{Misfit, quoted};
use slipring_model::limits::BUCKETS_MAX;

/// The most keys that a report names for one reason.
const EXAMPLES_MAX: usize = 5;
/// The most reasons in a report. A damaged file may name any number of databases.
const REASONS_MAX: usize = 100;
/// The most large keys that a report remembers for one bucket.
const LARGE_KEYS_MAX: usize = 1000;

pub(crate) const MISSING_MESSAGES: Misfit = Misfit::NeedsJson("queues");
pub(crate) const MISSING_SIBLINGS: Misfit = Misfit::NeedsJson("the older siblings of a key");

/// The contents of a source.
#[derive(Default)]
pub(crate) struct Report {
    /// The keys that fit, and those among them that have expired.
    pub(crate) keys: u64,
    pub(crate) expired: u64,
    pub(crate) commands: u64,
    pub(crate) libraries: u64,
    pub(crate) unfit: BTreeMap<Misfit, Sample>,
    /// The databases without a bucket, even beyond the limit of `unfit`.
    pub(crate) other_databases: BTreeSet<u32>,
    /// Some of the keys that have many members or several pieces, by the numbers of their buckets.
    pub(crate) large_keys: BTreeMap<u32, Vec<Bytes>>,
}

/// A number of keys, and the first few of them in quotes.
#[derive(Default, Serialize)]
pub(crate) struct Sample {
    pub(crate) count: u64,
    examples: Vec<String>,
}

impl Report {
    pub(crate) fn reject(&mut self, misfit: Misfit, key: &[u8]) {
        if let Misfit::NoBucket(database) = misfit
            && self.other_databases.len() < BUCKETS_MAX
        {
            self.other_databases.insert(database);
        }
        if self.unfit.len() < REASONS_MAX || self.unfit.contains_key(&misfit) {
            self.unfit.entry(misfit).or_default().add(key);
        }
    }

    pub(crate) fn note_large_key(&mut self, bucket: u32, key: &Bytes) {
        let keys = self.large_keys.entry(bucket).or_default();
        if keys.len() < LARGE_KEYS_MAX {
            keys.push(key.clone());
        }
    }

    /// Adds keys whose names are unknown.
    pub(crate) fn reject_unnamed(&mut self, misfit: Misfit, count: u64) {
        if count > 0 {
            self.unfit.entry(misfit).or_default().count += count;
        }
    }

    /// The counts in words, as in `3 keys and 1 library`.
    pub(crate) fn summary(&self) -> String {
        let mut text = counted(self.keys, "key", "keys");
        if self.expired > 0 {
            text += &format!(" ({} expired)", self.expired);
        }
        for (count, one, many) in
            [(self.commands, "command", "commands"), (self.libraries, "library", "libraries")]
        {
            if count > 0 {
                text += &format!(", {}", counted(count, one, many));
            }
        }
        text
    }

    /// One line for each reason.
    pub(crate) fn unfit_lines(&self) -> String {
        self.unfit.iter().map(|(misfit, sample)| format!("\n  {misfit}: {}", sample.text())).collect()
    }

    pub(crate) fn json(&self) -> serde_json::Map<String, Value> {
        let reason = |(misfit, sample): (&Misfit, &Sample)| json!({ "reason": misfit.to_string(), "count": sample.count, "examples": sample.examples });
        let counts = [
            ("keys", self.keys),
            ("expired", self.expired),
            ("commands", self.commands),
            ("libraries", self.libraries),
        ];
        let counts = counts.map(|(name, count)| (name.to_owned(), count.into()));
        counts.into_iter().chain([("unfit".to_owned(), self.unfit.iter().map(reason).collect())]).collect()
    }
}

impl Sample {
    pub(crate) fn add(&mut self, key: &[u8]) {
        self.count += 1;
        if self.examples.len() < EXAMPLES_MAX && !self.examples.contains(&quoted(key)) {
            self.examples.push(quoted(key));
        }
    }

    pub(crate) fn text(&self) -> String {
        match self.examples.as_slice() {
            [] => self.count.to_string(),
            examples => format!("{}, such as {}", self.count, examples.join(", ")),
        }
    }
}

pub(crate) fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}
