//! A history as a list of steps. Any sublist is a valid history too, which makes shrinking simple.

use std::fmt;

use slipring_oracle::{Record, Settings};
use slipring_replica::EXTREMES_LEVEL;

/// A bucket and what happens to it.
#[derive(Clone)]
pub struct Case {
    pub(crate) replicas: usize,
    pub(crate) is_global: bool,
    pub(crate) uses_intents: bool,
    pub(crate) cell_level: u8,
    pub(crate) settings: Settings,
    pub(crate) steps: Vec<Step>,
}

/// One event. Replicas are numbered from 0.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the names say the rest")]
pub enum Step {
    /// A replica runs a request.
    Run(usize, &'static str),
    /// Delivers the current copies of some records.
    Send {
        from: usize,
        to: usize,
        part: Part,
    },
    /// As `Send`, but the copies stay in the network.
    Delay {
        from: usize,
        to: usize,
        part: Part,
    },
    /// Delivers the most recently delayed record.
    Arrive,
    /// All replicas send all records to each other at the same time.
    Exchange,
    Wait {
        seconds: u64,
    },
    /// A replica does its background work.
    Sweep(usize),
    /// A replica loses all that it keeps only in memory.
    Restart(usize),
    /// One round of the tombstone purge.
    Purge,
    /// Checks that the journals contain exactly these values, in this order. A member is written as `name=value`.
    Journal(&'static [&'static str]),
}

/// A selection of records.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the names say the rest")]
pub enum Part {
    All,
    Headers,
    Members,
    /// The members whose names begin with this character.
    Member(char),
}

impl Part {
    pub(crate) fn contains(self, record: &Record) -> bool {
        match (self, &record.member) {
            (Self::All, _) | (Self::Headers, None) | (Self::Members, Some(_)) => true,
            (Self::Member(first), Some(member)) => member.name.starts_with(first),
            _ => false,
        }
    }
}

impl Case {
    /// Two regions of a global bucket.
    #[must_use]
    pub fn new(steps: Vec<Step>) -> Self {
        let cell_level = EXTREMES_LEVEL;
        Self {
            replicas: 2,
            is_global: true,
            uses_intents: true,
            cell_level,
            settings: Settings::default(),
            steps,
        }
    }

    /// The same case with the given number of replicas.
    #[must_use]
    pub fn with_replicas(self, replicas: usize) -> Self {
        Self { replicas, ..self }
    }

    /// The same case on the replicas of one cluster.
    #[must_use]
    pub fn in_one_cluster(self) -> Self {
        Self { is_global: false, ..self }
    }

    /// The same case in a global bucket whose other clusters cannot merge the extremes of scores yet.
    #[must_use]
    pub fn without_intents(self) -> Self {
        Self { uses_intents: false, ..self }
    }

    /// The same case while a cluster may still run a release without a feature.
    #[must_use]
    pub fn without_extremes(self) -> Self {
        Self { cell_level: EXTREMES_LEVEL - 1, ..self }
    }

    pub(crate) fn requests(&self) -> impl Iterator<Item = &'static str> {
        self.steps.iter().filter_map(|step| match step {
            Step::Run(_, request) => Some(*request),
            _ => None,
        })
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.replicas, if self.is_global { "regions" } else { "replicas" })?;
        if let Some(ttl_ms) = self.settings.default_ttl_ms {
            write!(f, " with a default TTL of {ttl_ms} ms")?;
        }
        for step in &self.steps {
            match step {
                Step::Run(at, request) => write!(f, "\n  {at} runs {request}")?,
                Step::Send { from, to, part } => write!(f, "\n  {from} sends {part:?} to {to}")?,
                step => write!(f, "\n  {step:?}")?,
            }
        }
        Ok(())
    }
}
