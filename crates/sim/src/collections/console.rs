//! A Redis client for any command. It records each one with its reply.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use slipring_model::BucketId;

use crate::guest::{BUCKET, GuestClient};
use crate::journal::Journal;
use crate::violation::Violation;
use crate::workload::redis::Redis;

/// All commands of a run, in the order in which they were sent.
pub(crate) type Log = Arc<Mutex<Vec<Exchange>>>;

/// One command and its reply.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exchange {
    pub(crate) client: String,
    /// The number of the selected database.
    pub(crate) database: u32,
    pub(crate) words: Vec<String>,
    pub(crate) asked_ms: u64,
    /// The time, and the strings and numbers of the reply or its error. `None` if the connection has ended first.
    pub(crate) answer: Option<(u64, Result<Vec<String>, String>)>,
    /// Whether it was sent after all faults.
    pub(crate) is_last: bool,
}

impl Exchange {
    pub(crate) fn word(&self, at: usize) -> &str {
        self.words.get(at).map_or("", String::as_str)
    }

    /// The time and the content of a reply that is no error.
    pub(crate) fn done(&self) -> Option<(u64, &[String])> {
        self.answer.as_ref().and_then(|(at_ms, reply)| Some((*at_ms, reply.as_deref().ok()?)))
    }

    /// The first number of such a reply.
    pub(crate) fn number(&self) -> Option<usize> {
        self.done().map(|(_, reply)| reply.first().and_then(|number| number.parse().ok()).unwrap_or(0))
    }

    /// Whether it was acknowledged before another command was sent.
    pub(crate) fn precedes(&self, later: &Self) -> bool {
        self.done().is_some_and(|(at_ms, _)| at_ms < later.asked_ms)
    }

    /// Whether it has certainly had no effect.
    pub(crate) fn is_rejected(&self) -> bool {
        matches!(&self.answer, Some((_, Err(error))) if !error.starts_with("UNKNOWN"))
    }

    /// Whether it may have had its effect when another command was answered.
    pub(crate) fn may_precede(&self, other: &Self) -> bool {
        !self.is_rejected() && other.done().is_none_or(|(at_ms, _)| self.asked_ms <= at_ms)
    }

    pub(crate) fn check_error(&self) -> Result<(), Violation> {
        match &self.answer {
            Some((_, Err(error)))
                if !["NOREPLICAS", "OVERLOADED", "UNKNOWN"].iter().any(|code| error.starts_with(code)) =>
            {
                Err(Violation::new("no_broken_answer", self.to_string()))
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} asked at {} for {}: {:?}",
            self.client,
            self.asked_ms,
            self.words.join(" "),
            self.answer
        )
    }
}

pub(crate) struct Console {
    redis: Redis,
    pub(crate) bucket: BucketId,
    name: String,
    journal: Arc<Journal>,
    pub(crate) log: Log,
    is_last: bool,
}

impl Console {
    pub(crate) fn new(client: &GuestClient, log: &Log, is_last: bool) -> Self {
        let redis = Redis::new(client.node.clone(), client.name.clone(), Arc::clone(&client.workload));
        Self {
            redis,
            bucket: BUCKET,
            name: client.name.clone(),
            journal: Arc::clone(&client.journal),
            log: Arc::clone(log),
            is_last,
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.journal.now_ms()
    }

    /// A word that no other client makes, and this one only once.
    pub(crate) fn fresh(&self) -> String {
        format!("{}.{}", self.name, self.log.lock().len())
    }

    /// Sends a command. Returns its reply, unless that is an error.
    pub(crate) async fn ask(&mut self, words: &[impl AsRef<str> + Sync]) -> Option<Vec<String>> {
        let words = words.iter().map(AsRef::as_ref).collect();
        self.ask_all(&[words]).await.pop()?.ok()
    }

    /// Sends commands as one pipeline. Returns the replies that arrive before the connection ends.
    pub(crate) async fn ask_all(&mut self, commands: &[Vec<&str>]) -> Vec<Result<Vec<String>, String>> {
        let first = self.log.lock().len();
        self.log.lock().extend(commands.iter().map(|words| Exchange {
            client: self.name.clone(),
            database: self.bucket.0,
            words: words.iter().map(|word| (*word).to_owned()).collect(),
            asked_ms: self.journal.now_ms(),
            answer: None,
            is_last: self.is_last,
        }));
        let replies = self.redis.ask_all(self.bucket, commands).await;
        for (index, exchange) in self.log.lock().iter_mut().skip(first).take(commands.len()).enumerate() {
            exchange.answer = replies.get(index).map(|reply| (self.journal.now_ms(), reply.clone()));
            self.journal.note(format_args!("{exchange}"));
        }
        replies
    }
}
