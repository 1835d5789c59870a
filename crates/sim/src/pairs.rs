//! Transactions under faults: clients write and read two keys together.
//!
//! Rule: if a transaction reads different values, one of their writes was not acknowledged before the read began. An
//! acknowledged write is on a quorum as a whole, and of two writes the same one wins for both keys.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use slipring_kv::KV;
use slipring_kv::{Condition, Request, Response};
use slipring_model::{BucketPolicy, Error, ErrorKind};
use slipring_node::Builder;

use crate::guest::{BUCKET, Guest, GuestClient, GuestFactory};
use crate::violation::Violation;

const PAIRS: u8 = 4;
/// Between two transactions of one client, in milliseconds.
const REST_MS: Range<u64> = 5..70;

/// The clients of one run, and the transactions that they sent.
#[derive(Default)]
struct Pairs {
    history: Mutex<Vec<Exchange>>,
    broken: Mutex<Option<String>>,
    is_closed: AtomicBool,
}

struct Exchange {
    pair: u8,
    /// The value of a write; `None` for a read.
    written: Option<String>,
    began_ms: u64,
    /// The time of the answer and the values that a read has found, if the transaction succeeded.
    done: Option<(u64, [Option<String>; 2])>,
}

/// The clients and the rule, for a run.
pub(crate) fn guests() -> GuestFactory {
    Arc::new(|| Arc::new(Pairs::default()))
}

impl Pairs {
    /// Writes or reads a pair. Returns whether the transaction succeeded.
    async fn transact(&self, client: &GuestClient, pair: u8, written: Option<String>) -> bool {
        let began_ms = client.journal.now_ms();
        let number = {
            let mut history = self.history.lock();
            history.push(Exchange { pair, written: written.clone(), began_ms, done: None });
            history.len() - 1
        };
        let request = match &written {
            Some(value) => Request::set(value.clone().into()),
            None => Request::Get,
        };
        let [one, other] = ["one", "other"].map(|half| Bytes::from(format!("{{pair-{pair}}}{half}")));
        // Half of the writes copy the first value, with a request that uses both keys.
        let second = match written {
            Some(_) if number % 2 == 0 => (one.clone(), copy_to(other)),
            _ => (other, request.clone()),
        };
        let mut transaction = client.node.transaction(BUCKET);
        let calls = [(one, request), second].map(|(key, request)| transaction.add(&KV, key, request));
        transaction.run();
        let [one, other] = calls;
        let answers = [one.await, other.await];
        client.journal.note(format_args!("{} {number}: {pair} {written:?}: {answers:?}", client.name));
        let mut values = [None, None];
        for (answer, value) in answers.into_iter().zip(&mut values) {
            match answer {
                Ok(Response::Value(found)) => {
                    *value = found.map(|found| String::from_utf8_lossy(&found.value).into_owned());
                }
                Ok(_) => {}
                Err(Error {
                    kind: ErrorKind::Unavailable | ErrorKind::Overloaded | ErrorKind::OutcomeUnknown,
                    ..
                }) => return false,
                Err(error) => {
                    self.broken.lock().get_or_insert(format!("{} {number}: {error}", client.name));
                    return false;
                }
            }
        }
        if let Some(exchange) = self.history.lock().get_mut(number) {
            exchange.done = Some((client.journal.now_ms(), values));
        }
        true
    }
}

fn copy_to(key: Bytes) -> Request {
    Request::CopyTo { key, condition: Condition::Always, moves: false }
}

impl Guest for Pairs {
    fn install(&self, builder: Builder) -> Builder {
        builder
    }

    fn policy(&self) -> BucketPolicy {
        crate::history::buffered()
    }

    fn work(self: Arc<Self>, mut client: GuestClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut count = 0;
            loop {
                tokio::time::sleep(Duration::from_millis(client.rng.u64(REST_MS))).await;
                if self.is_closed.load(Ordering::Relaxed) {
                    return;
                }
                count += 1;
                let written = client.rng.bool().then(|| format!("{}-{count}", client.name));
                let pair = client.rng.u8(..PAIRS);
                self.transact(&client, pair, written).await;
            }
        })
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    fn finish(self: Arc<Self>, client: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            let reads = join_all((0..PAIRS).map(|pair| self.transact(&client, pair, None)));
            reads.await.into_iter().all(|is_done| is_done)
        })
    }

    fn requests(&self) -> usize {
        self.history.lock().len()
    }

    fn check(&self) -> Result<(), Violation> {
        if let Some(story) = self.broken.lock().take() {
            return Err(Violation::new("no_broken_answer", story));
        }
        check(&self.history.lock()).map_err(|story| Violation::new("transactions", story))
    }
}

fn check(history: &[Exchange]) -> Result<(), String> {
    for read in history.iter().filter(|exchange| exchange.written.is_none()) {
        let Some((_, [one, other])) = &read.done else { continue };
        let was_acknowledged = |value: &Option<String>| {
            let write = history.iter().find(|write| write.written.is_some() && write.written == *value);
            // A key without a value is as old as the first write.
            value.is_none()
                || write.is_some_and(|write| write.done.as_ref().is_some_and(|(at, _)| *at < read.began_ms))
        };
        if one != other && was_acknowledged(one) && was_acknowledged(other) {
            let (pair, at) = (read.pair, read.began_ms);
            return Err(format!("at {at} ms a transaction read {one:?} and {other:?} of pair {pair}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::{Options, find_failure_with};

    fn exchange(written: Option<&str>, began_ms: u64, done: Option<[&str; 2]>) -> Exchange {
        let values = done.map(|values| (began_ms + 1, values.map(|value| Some(value.to_owned()))));
        Exchange { pair: 0, written: written.map(str::to_owned), began_ms, done: values }
    }

    #[test]
    fn only_acknowledged_writes_must_be_whole() {
        let write =
            |value, began_ms, is_done: bool| exchange(Some(value), began_ms, is_done.then_some(["", ""]));
        let read = exchange(None, 9, Some(["a", "b"]));
        assert!(check(&[write("a", 1, true), write("b", 3, false), read]).is_ok());
        let read = exchange(None, 3, Some(["a", "b"]));
        assert!(check(&[write("a", 1, true), write("b", 3, true), read]).is_ok(), "it ran at the same time");
        let read = exchange(None, 9, Some(["a", "b"]));
        assert!(check(&[write("a", 1, true), write("b", 3, true), read]).is_err());
    }

    #[test]
    fn transactions_are_whole_under_faults() {
        let failure = find_failure_with(0..25, &Options::default(), Some(&guests()));
        assert!(failure.is_none(), "{}", failure.map(|report| report.story()).unwrap_or_default());
    }
}
