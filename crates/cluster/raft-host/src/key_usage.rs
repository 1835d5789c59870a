//! How the commands of a shard use its keys, as far as that decides whether a split would slow them.
//!
//! A command, script, transaction or pipeline *straddles* if it has keys in both halves. After the split it would be a transaction across
//! shards. Job queues work in bursts, so the samples count for hours.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Moment, Together, record_name};
use xxhash_rust::xxh3::xxh3_64;

/// A sample loses half of its weight in this time.
const HALF_LIFE: Duration = Duration::from_secs(6 * 3_600);
/// A command across shards costs about six times as much. So this share of them adds a tenth to the CPU time of all.
const STRADDLING_SHARE_MAX: f64 = 0.02;
/// Fewer straddling commands than this do not justify confining the shard to one node.
const STRADDLING_MIN: f64 = 20.0;
/// A judgement needs this many samples, or this much time.
const SAMPLES_MIN: u64 = 300;
const OBSERVATION_MIN: Duration = Duration::from_secs(600);
/// The requests whose keys are remembered, the keys of each, and the bytes of each key.
const EXAMPLES_MAX: usize = 32;
const EXAMPLE_KEYS_MAX: usize = 16;
const EXAMPLE_BYTES_MAX: usize = 128;
/// The most keys that a report of a held split shows.
const SHOWN_KEYS_MAX: usize = 4;

/// The samples of one shard on one node.
#[derive(Default)]
pub(crate) struct UsageHistory {
    began: Option<Moment>,
    /// The time to which the weights have decayed.
    weighed_at: Moment,
    /// The weight of all requests that could have become examples.
    candidates: f64,
    usage: SampledUsage,
}

/// The samples of some shards and nodes.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct SampledUsage {
    samples: u64,
    observed: Duration,
    /// The weights of all sampled commands, and of those that straddle.
    commands: f64,
    straddling: f64,
    /// The keys of some requests of straddling jobs.
    examples: Vec<Vec<Bytes>>,
}

impl UsageHistory {
    pub(crate) fn begin(&mut self, now: Moment) {
        self.began.get_or_insert(now);
    }

    pub(crate) fn add_separable(&mut self, now: Moment, commands: usize) {
        self.decay(now);
        self.usage.samples += 1;
        self.usage.commands += commands as f64;
    }

    /// `requests` has the names of the keys of each request of the job.
    pub(crate) fn add_straddling(&mut self, now: Moment, commands: usize, requests: Vec<Vec<Bytes>>) {
        self.add_separable(now, commands);
        self.usage.straddling += commands as f64;
        let short_key =
            |name: &Bytes| record_name::key_of(name).iter().take(EXAMPLE_BYTES_MAX).copied().collect();
        let keys: BTreeSet<Bytes> = requests.iter().flatten().take(EXAMPLE_KEYS_MAX).map(short_key).collect();
        if !keys.is_empty() {
            self.add_example(keys.into_iter().collect());
        }
    }

    /// Reservoir sampling. The latest requests alone would miss a job queue that is idle just now, and each further rule costs a
    /// conversion.
    fn add_example(&mut self, keys: Vec<Bytes>) {
        self.candidates += 1.0;
        let examples = &mut self.usage.examples;
        if examples.len() < EXAMPLES_MAX {
            return examples.push(keys);
        }
        let place =
            xxh3_64(&self.usage.samples.to_le_bytes()) % (self.candidates as u64).max(EXAMPLES_MAX as u64);
        if let Some(example) = examples.get_mut(place as usize) {
            *example = keys;
        }
    }

    pub(crate) fn at(&mut self, now: Moment) -> SampledUsage {
        self.decay(now);
        SampledUsage {
            observed: self.began.map_or(Duration::ZERO, |began| now.since(began)),
            ..self.usage.clone()
        }
    }

    fn decay(&mut self, now: Moment) {
        let factor = 0.5_f64.powf(now.since(self.weighed_at).div_duration_f64(HALF_LIFE));
        self.weighed_at = now;
        self.candidates *= factor;
        self.usage.commands *= factor;
        self.usage.straddling *= factor;
    }
}

impl SampledUsage {
    pub(crate) fn add(&mut self, other: Self) {
        self.samples += other.samples;
        self.observed = self.observed.max(other.observed);
        self.commands += other.commands;
        self.straddling += other.straddling;
        self.examples.extend(other.examples);
    }

    /// Whether there are enough samples, or enough observed time, for a decision.
    pub(crate) fn is_conclusive(&self) -> bool {
        self.samples >= SAMPLES_MIN || self.observed >= OBSERVATION_MIN
    }

    /// The share of the commands that straddle, if that is enough to slow the shard.
    pub(crate) fn harmful_share(&self) -> Option<f64> {
        let share = self.straddling / self.commands;
        (self.straddling >= STRADDLING_MIN && share >= STRADDLING_SHARE_MAX).then_some(share)
    }

    /// Keys of straddling jobs, the most frequent first.
    pub(crate) fn usual_keys(&self) -> Vec<Bytes> {
        let mut keys: Vec<_> = self.counts().into_iter().collect();
        keys.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        keys.into_iter().take(SHOWN_KEYS_MAX).map(|(key, _)| key.clone()).collect()
    }

    /// The present rules, and further ones that keep the keys of the examples together.
    ///
    /// Only jobs around a recurring key count. Pipelines of unrelated keys, such as sessions, would put most data into one shard.
    pub(crate) fn suggested_rules(&self, present: &Together) -> Option<Together> {
        let counts = self.counts();
        let has_recurring_key = |keys: &&Vec<Bytes>| keys.iter().any(|key| counts.get(key) > Some(&1));
        let mut rules = BTreeSet::new();
        let mut shared = BTreeSet::new();
        for keys in self.examples.iter().filter(has_recurring_key) {
            let Some(words) = keys.iter().map(|key| first_words(key)).collect::<Option<Vec<_>>>() else {
                continue;
            };
            match words.first() {
                Some(first @ (word, Some(_))) if words.iter().all(|other| other == first) => {
                    rules.insert(format!("{}*:", escaped(word)));
                }
                _ => shared.extend(words.iter().map(|(word, _)| escaped(word))),
            }
        }
        // The first rule that matches a key counts, so a family of the shared rule must have no other.
        rules.retain(|rule| !shared.iter().any(|word| rule.starts_with(word.as_str())));
        let shared = shared.into_iter().collect::<Vec<_>>().join("|");
        let all: Vec<String> = [shared].into_iter().chain(rules).chain([present.to_string()]).collect();
        all.join(",").parse().ok().filter(|suggested| suggested != present)
    }

    fn counts(&self) -> BTreeMap<&Bytes, usize> {
        let mut counts = BTreeMap::new();
        for key in self.examples.iter().flatten() {
            *counts.entry(key).or_default() += 1;
        }
        counts
    }
}

/// The first word of a key with its colon, and the second word if a colon ends that too. `None` if the key is no text.
fn first_words(key: &[u8]) -> Option<(&str, Option<&str>)> {
    let mut words = str::from_utf8(key).ok()?.split_inclusive(':');
    Some((words.next()?, words.next().filter(|word| word.ends_with(':'))))
}

fn escaped(word: &str) -> String {
    word.chars().flat_map(|next| r"\,|*".contains(next).then_some('\\').into_iter().chain([next])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Moment = Moment(0);

    fn usage_of(jobs: &[&str]) -> SampledUsage {
        let mut history = UsageHistory::default();
        for job in jobs {
            let names = job.split(' ').map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
            history.add_straddling(START, 1, vec![names]);
        }
        history.at(START)
    }

    fn suggestion(jobs: &[&str], present: &str) -> Option<String> {
        usage_of(jobs).suggested_rules(&present.parse().expect("valid rules")).map(String::from)
    }

    #[test]
    fn suggestion_joins_the_keys_of_a_queue_and_leaves_sessions_apart() {
        let bull =
            ["bull:mail:wait bull:mail:id bull:mail:1", "bull:mail:wait bull:mail:2:lock", "user:1 user:2"];
        assert_eq!(suggestion(&bull, "").as_deref(), Some("bull:*:"));
        assert_eq!(suggestion(&bull, "cart:*:").as_deref(), Some("bull:*:,cart:*:"));
        assert_eq!(usage_of(&bull).usual_keys().first(), Some(&"bull:mail:wait".into()));
        let sidekiq = ["queues queue:default", "queues queue:low", "stat:done queue:low a|b"];
        assert_eq!(suggestion(&sidekiq, "").as_deref(), Some(r"a\|b|queue:|queues|stat:"));
        assert_eq!(suggestion(&["user:1 user:2", "user:3 user:4"], ""), None);
    }

    #[test]
    fn suggestion_covers_queues_that_work_in_turns() {
        let jobs = [["bull:mail:wait bull:mail:id"; 500], ["queues queue:low"; 500]].concat();
        assert_eq!(suggestion(&jobs, "").as_deref(), Some("queue:|queues,bull:*:"));
    }

    #[test]
    fn burst_holds_a_split_for_hours_unless_it_is_a_small_share() {
        let mut history = UsageHistory::default();
        history.begin(START);
        history.add_straddling(START, 100, Vec::new());
        assert!(!history.at(START).is_conclusive());
        let later = history.at(START.after(HALF_LIFE));
        assert!(later.is_conclusive());
        assert_eq!(later.harmful_share(), Some(1.0));
        assert_eq!(history.at(START.after(3 * HALF_LIFE)).harmful_share(), None, "the queue is gone");

        let now = START.after(3 * HALF_LIFE);
        history.add_straddling(now, 100, Vec::new());
        history.add_separable(now, 10_000);
        assert_eq!(history.at(now).harmful_share(), None);
    }
}
