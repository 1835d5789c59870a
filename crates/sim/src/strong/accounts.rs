//! Accounts: clients move money between keys of one shard, which have no hash tag.
//!
//! Rules: the balances of a shard add up to 0 in every transaction that reads them. All requests of a transaction succeed, or
//! none. A transaction over two shards finds the same counter in both.
//!
//! Source: Jepsen's bank test.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use slipring_kv::{KV, Request, Response};
use slipring_model::{Error, ErrorKind};
use slipring_node::{CallOptions, Transaction};

use super::{key_in, keys_in};
use crate::guest::{BUCKET, GuestClient};
use crate::violation::Violation;

const ACCOUNTS_PER_SHARD: usize = 4;

/// The accounts of one run.
pub(super) struct Accounts {
    shards: u8,
    transactions: AtomicUsize,
    /// The first broken rule, and its time.
    broken: Mutex<Option<(u64, Violation)>>,
}

impl Accounts {
    pub(super) fn new(shards: u8) -> Self {
        Self { shards, transactions: AtomicUsize::new(0), broken: Mutex::default() }
    }

    /// Sends one transaction of any kind.
    pub(super) async fn use_any(&self, client: &mut GuestClient) {
        let shard = client.rng.u8(..self.shards);
        let result = match client.rng.u8(..10) {
            0 => self.cross_shards(client).await,
            1..4 => self.audit(client, shard).await,
            4..6 => self.transfer_blindly(client, shard).await,
            _ => self.transfer(client, shard).await,
        };
        self.conclude(client, result);
    }

    /// Sends each kind of transaction. Returns whether all were answered; without other clients none has a conflict.
    pub(super) async fn use_all(&self, client: &mut GuestClient) -> bool {
        let result = async {
            for shard in 0..self.shards {
                self.transfer(client, shard).await?;
                self.audit(client, shard).await?;
            }
            self.cross_shards(client).await
        };
        let result = result.await;
        self.conclude(client, result)
    }

    pub(super) fn transactions(&self) -> usize {
        self.transactions.load(Ordering::Relaxed)
    }

    /// Fails if a rule was broken before this time.
    pub(super) fn check(&self, until_ms: u64) -> Result<(), Violation> {
        let broken = self.broken.lock().take().filter(|(at_ms, _)| *at_ms < until_ms);
        broken.map_or(Ok(()), |(_, violation)| Err(violation))
    }

    /// Reads two balances, and writes the next ones unless another client has changed either.
    async fn transfer(&self, client: &mut GuestClient, shard: u8) -> Result<(), Error> {
        let changes = self.draw_changes(client, shard);
        let revision = client.node.revision(BUCKET, &key_in(shard, self.shards, "account")).await?;
        let mut writes = Vec::new();
        for (key, delta) in changes {
            let next = balance(&read(client, key.clone()).await?)? + delta;
            writes.push((key, Request::set(next.to_string().into())));
        }
        let mut transaction = client.node.transaction(BUCKET);
        writes.iter().for_each(|(key, _)| transaction.unless_changed(key.clone(), revision));
        self.run(client, transaction, writes).await?;
        client.journal.count("transfers", 1);
        Ok(())
    }

    async fn transfer_blindly(&self, client: &mut GuestClient, shard: u8) -> Result<(), Error> {
        let adds =
            self.draw_changes(client, shard).into_iter().map(|(key, delta)| (key, Request::Add { delta }));
        self.run(client, client.node.transaction(BUCKET), adds.collect()).await?;
        client.journal.count("transfers", 1);
        Ok(())
    }

    async fn audit(&self, client: &GuestClient, shard: u8) -> Result<(), Error> {
        let reads = self.accounts(shard).into_iter().map(|key| (key, Request::Get));
        let responses = self.run(client, client.node.transaction(BUCKET), reads.collect()).await?;
        let balances = responses.iter().map(balance).collect::<Result<Vec<i64>, Error>>()?;
        client.journal.count("sums of accounts", 1);
        if balances.iter().sum::<i64>() != 0 {
            self.fail(client, "accounts", &format!("the balances of shard {shard} are {balances:?}"));
        }
        Ok(())
    }

    async fn cross_shards(&self, client: &GuestClient) -> Result<(), Error> {
        if self.shards == 1 {
            return Ok(());
        }
        let keys = [0, self.shards - 1].map(|shard| key_in(shard, self.shards, "crossing"));
        let adds = keys.into_iter().map(|key| (key, Request::Add { delta: 1 }));
        let sums = self.run(client, client.node.transaction(BUCKET), adds.collect()).await?;
        client.journal.count("transactions over two shards", 1);
        if sums.first() != sums.last() {
            self.fail(client, "transactions", &format!("a transaction over two shards has found {sums:?}"));
        }
        Ok(())
    }

    async fn run(
        &self,
        client: &GuestClient,
        mut transaction: Transaction,
        requests: Vec<(Bytes, Request)>,
    ) -> Result<Vec<Response>, Error> {
        self.transactions.fetch_add(1, Ordering::Relaxed);
        let asked = format!("{} asked at {} for {requests:?}", client.name, client.journal.now_ms());
        let calls: Vec<_> = requests
            .into_iter()
            .map(|(key, request)| transaction.add(&KV, key, request).into_future())
            .collect();
        transaction.run();
        let answers = join_all(calls).await;
        client.journal.note(format_args!("{asked}: {answers:?}"));
        if answers.iter().any(Result::is_ok) && answers.iter().any(Result::is_err) {
            self.fail(client, "transactions", &format!("only some requests succeeded: {answers:?}"));
        }
        answers.into_iter().collect()
    }

    fn accounts(&self, shard: u8) -> Vec<Bytes> {
        keys_in(shard, self.shards, "account").take(ACCOUNTS_PER_SHARD).collect()
    }

    /// Two accounts, and the amounts to add to them.
    fn draw_changes(&self, client: &mut GuestClient, shard: u8) -> Vec<(Bytes, i64)> {
        let (mut accounts, amount) = (self.accounts(shard), client.rng.i64(1..100));
        client.rng.shuffle(&mut accounts);
        accounts.into_iter().zip([-amount, amount]).collect()
    }

    /// Judges an error. Returns whether there was none.
    fn conclude(&self, client: &GuestClient, result: Result<(), Error>) -> bool {
        let Err(error) = result else { return true };
        match error.kind {
            ErrorKind::Unavailable | ErrorKind::Overloaded | ErrorKind::OutcomeUnknown => {}
            ErrorKind::Conflict => client.journal.count("conflicts of transfers", 1),
            _ => self.fail(client, "no_broken_answer", &format!("{error:?}")),
        }
        false
    }

    fn fail(&self, client: &GuestClient, rule: &'static str, story: &str) {
        let now_ms = client.journal.now_ms();
        let violation = Violation::new(rule, format!("{} at {now_ms}: {story}", client.name));
        self.broken.lock().get_or_insert((now_ms, violation));
    }
}

async fn read(client: &GuestClient, key: Bytes) -> Result<Response, Error> {
    client.node.call(&KV, BUCKET, key, Request::Get, CallOptions::default()).await
}

/// The balance that a read has found. An account without a value has 0.
fn balance(response: &Response) -> Result<i64, Error> {
    let balance = match response {
        Response::Value(None) => Some(0),
        Response::Value(Some(found)) => String::from_utf8_lossy(&found.value).parse().ok(),
        _ => None,
    };
    balance.ok_or_else(|| Error::new(ErrorKind::Corrupt, format!("{response:?} is no balance")))
}
