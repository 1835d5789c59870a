//! A Redis client for any command. It records each one with its reply.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::guest::{BUCKET, GuestClient};
use crate::journal::Journal;
use crate::violation::Violation;
use crate::workload::redis::Redis;

/// All commands of a run, in the order in which they were sent.
pub(super) type Log = Arc<Mutex<Vec<Exchange>>>;

/// One command and its reply.
#[derive(Clone, Debug, Default)]
pub(super) struct Exchange {
    pub(super) client: String,
    pub(super) words: Vec<String>,
    pub(super) asked_ms: u64,
    /// The time, and the strings and numbers of the reply or its error. `None` if the connection has ended first.
    pub(super) answer: Option<(u64, Result<Vec<String>, String>)>,
    /// Whether it was sent after all faults.
    pub(super) is_last: bool,
}

impl Exchange {
    pub(super) fn word(&self, at: usize) -> &str {
        self.words.get(at).map_or("", String::as_str)
    }

    /// The time and the content of a reply that is no error.
    pub(super) fn done(&self) -> Option<(u64, &[String])> {
        self.answer.as_ref().and_then(|(at_ms, reply)| Some((*at_ms, reply.as_deref().ok()?)))
    }

    /// The first number of such a reply.
    pub(super) fn number(&self) -> Option<usize> {
        self.done().map(|(_, reply)| reply.first().and_then(|number| number.parse().ok()).unwrap_or(0))
    }

    /// Whether it was acknowledged before another command was sent.
    pub(super) fn precedes(&self, later: &Self) -> bool {
        self.done().is_some_and(|(at_ms, _)| at_ms < later.asked_ms)
    }

    /// Whether it may have had its effect when another command was answered.
    pub(super) fn may_precede(&self, other: &Self) -> bool {
        let is_refused = matches!(&self.answer, Some((_, Err(error))) if !error.starts_with("UNKNOWN"));
        !is_refused && other.done().is_none_or(|(at_ms, _)| self.asked_ms <= at_ms)
    }

    pub(super) fn check_error(&self) -> Result<(), Violation> {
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

pub(super) struct Console {
    redis: Redis,
    name: String,
    journal: Arc<Journal>,
    pub(super) log: Log,
    is_last: bool,
}

impl Console {
    pub(super) fn new(client: &GuestClient, log: &Log, is_last: bool) -> Self {
        let redis = Redis::new(client.node.clone(), client.name.clone(), Arc::clone(&client.workload));
        Self {
            redis,
            name: client.name.clone(),
            journal: Arc::clone(&client.journal),
            log: Arc::clone(log),
            is_last,
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.journal.now_ms()
    }

    /// A word that no other client makes, and this one only once.
    pub(super) fn fresh(&self) -> String {
        format!("{}.{}", self.name, self.log.lock().len())
    }

    /// Sends a command. Returns its reply, unless that is an error.
    pub(super) async fn ask(&mut self, words: &[impl AsRef<str> + Sync]) -> Option<Vec<String>> {
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        let (client, asked_ms, is_last) = (self.name.clone(), self.journal.now_ms(), self.is_last);
        let mut exchange = Exchange {
            client,
            words: words.iter().map(|word| (*word).to_owned()).collect(),
            asked_ms,
            answer: None,
            is_last,
        };
        let index = {
            let mut log = self.log.lock();
            log.push(exchange.clone());
            log.len() - 1
        };
        let reply = self.redis.ask_any(BUCKET, &words).await;
        exchange.answer = reply.clone().map(|reply| (self.journal.now_ms(), reply));
        self.journal.note(format_args!("{exchange}"));
        *self.log.lock().get_mut(index).expect("it was added") = exchange;
        reply?.ok()
    }
}
