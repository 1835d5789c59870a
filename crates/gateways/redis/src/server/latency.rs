//! Latency events, for LATENCY: commands that took longer than `latency-monitor-threshold`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;

/// The most samples of one event.
const SAMPLES_MAX: usize = 160;

/// The events of one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    /// Seconds since the Unix epoch.
    pub(crate) at: u64,
    /// The longest duration in that second.
    pub(crate) ms: u64,
}

/// The samples of one kind of event, oldest first, and the longest duration since the start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Event {
    pub(crate) samples: VecDeque<Sample>,
    pub(crate) ms_max: u64,
}

#[derive(Default)]
pub(crate) struct Events(Mutex<BTreeMap<&'static str, Event>>);

impl Events {
    pub(crate) fn add(&self, name: &'static str, at: u64, took: Duration) {
        let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        let mut events = self.0.lock();
        let event = events.entry(name).or_default();
        event.ms_max = event.ms_max.max(ms);
        match event.samples.back_mut().filter(|last| last.at == at) {
            Some(last) => last.ms = last.ms.max(ms),
            None => event.samples.push_back(Sample { at, ms }),
        }
        if event.samples.len() > SAMPLES_MAX {
            event.samples.pop_front();
        }
    }

    pub(crate) fn all(&self) -> BTreeMap<&'static str, Event> {
        self.0.lock().clone()
    }

    pub(crate) fn named(&self, name: &str) -> Option<Event> {
        self.0.lock().get(name).cloned()
    }

    /// Removes the events with these names, or all events without names. Returns their number.
    pub(crate) fn forget(&self, names: &[String]) -> usize {
        let mut events = self.0.lock();
        let before = events.len();
        events.retain(|event, _| !names.is_empty() && !names.iter().any(|name| name == event));
        before - events.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_has_one_sample() {
        let events = Events::default();
        for (at, ms) in [(1, 5), (1, 9), (1, 7), (2, 3)] {
            events.add("command", at, Duration::from_millis(ms));
        }
        let event = events.named("command").expect("an event");
        assert_eq!(event.samples, [Sample { at: 1, ms: 9 }, Sample { at: 2, ms: 3 }]);
        (10..10 + SAMPLES_MAX as u64).for_each(|at| events.add("command", at, Duration::ZERO));
        let event = events.named("command").expect("an event");
        assert_eq!((event.samples.len(), event.samples[0].at, event.ms_max), (SAMPLES_MAX, 10, 9));
        events.add("fast-command", 1, Duration::ZERO);
        assert_eq!(events.forget(&["nosuch".to_owned(), "command".to_owned()]), 1);
        assert_eq!(events.forget(&[]), 1);
    }
}
