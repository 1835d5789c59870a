//! Accounts in a strong bucket, and transfers between them as transactions with conditions.
//!
//! A transfer reads two accounts, and writes both if their revisions are still the same. It also counts itself in the
//! bucket, so an audit can tell whether an acknowledged transfer is missing.

use std::time::Duration;

use anyhow::{Context, bail};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::http::HttpPort;

pub(super) const BUCKET: &str = "bank";
pub(super) const ACCOUNTS: usize = 100;
const OPENING_BALANCE: i64 = 1_000;
/// The sum of all balances, at every moment.
pub(super) const SUM: i64 = ACCOUNTS as i64 * OPENING_BALANCE;
/// The key that counts the transfers.
const COUNTER: &str = "transfers";
/// The time limit for a response. After it, the outcome is unknown.
const RESPONSE_TIME: Duration = Duration::from_secs(5);

/// The bank, through one node.
pub(super) struct Bank(HttpPort);

/// The outcome of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transfer {
    Acknowledged,
    /// Another transfer has changed one of the accounts since the read.
    Overtaken,
    /// The node could not read the accounts.
    Failed,
    Unknown,
}

/// All accounts at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Audit {
    pub(super) sum: i64,
    pub(super) transfers: u64,
}

#[derive(Deserialize)]
struct Outcome {
    succeeded: bool,
    results: Vec<Read>,
}

#[derive(Deserialize)]
struct Read {
    value: Option<String>,
    revision: Option<u64>,
}

impl Bank {
    pub(super) fn at(address: &str) -> Self {
        Self(HttpPort::new(Some(address), RESPONSE_TIME))
    }

    /// Creates the bucket and the accounts. It is safe to repeat the call.
    pub(super) fn open(&self) -> anyhow::Result<()> {
        self.post("/v1/buckets", &json!({ "name": BUCKET, "preset": "strong" }))?;
        let mut puts: Vec<Value> =
            (0..ACCOUNTS).map(|number| put(&account(number), OPENING_BALANCE)).collect();
        puts.push(put(COUNTER, 0));
        self.run(&json!({ "if": [{ "key": COUNTER, "exists": false }], "then": puts })).map(drop)
    }

    /// Moves a part of one balance to another account.
    pub(super) fn transfer(&self) -> Transfer {
        let first = fastrand::usize(..ACCOUNTS);
        let (from, to) = (account(first), account((first + fastrand::usize(1..ACCOUNTS)) % ACCOUNTS));
        let reads = self.read([from.as_str(), &to]);
        let Ok([source, target]) = reads.as_deref() else { return Transfer::Failed };
        let amount = fastrand::i64(0..=source.number().max(0));
        let txn = json!({
            "if": [{ "key": from, "revision": source.revision }, { "key": to, "revision": target.revision }],
            "then": [
                put(&from, source.number() - amount),
                put(&to, target.number() + amount),
                { "op": "add", "key": COUNTER, "delta": 1 },
            ],
        });
        match self.run(&txn) {
            Ok(outcome) if outcome.succeeded => Transfer::Acknowledged,
            Ok(_) => Transfer::Overtaken,
            Err(_) => Transfer::Unknown,
        }
    }

    /// Reads all accounts and the counter in one transaction.
    pub(super) fn audit(&self) -> anyhow::Result<Audit> {
        let accounts: Vec<String> = (0..ACCOUNTS).map(account).collect();
        let reads = self.read(accounts.iter().map(String::as_str).chain([COUNTER]))?;
        let (counter, balances) = reads.split_last().context("the transaction has no results")?;
        Ok(Audit { sum: balances.iter().map(Read::number).sum(), transfers: counter.number().unsigned_abs() })
    }

    fn read<'k>(&self, keys: impl IntoIterator<Item = &'k str>) -> anyhow::Result<Vec<Read>> {
        let gets: Vec<Value> = keys.into_iter().map(|key| json!({ "op": "get", "key": key })).collect();
        Ok(self.run(&json!({ "then": gets }))?.results)
    }

    fn run(&self, txn: &Value) -> anyhow::Result<Outcome> {
        Ok(serde_json::from_slice(&self.post(&format!("/v1/txn/{BUCKET}"), txn)?)?)
    }

    fn post(&self, path: &str, body: &Value) -> anyhow::Result<Vec<u8>> {
        let response = self.0.ask("POST", path, body.to_string().as_bytes())?;
        if !response.status().is_success() {
            bail!("{path} has status {}: {}", response.status(), String::from_utf8_lossy(response.body()));
        }
        Ok(response.into_body())
    }
}

impl Read {
    /// A missing or damaged balance counts as 0, so the audit finds it in the sum.
    fn number(&self) -> i64 {
        self.value.as_ref().and_then(|text| text.parse().ok()).unwrap_or(0)
    }
}

fn account(number: usize) -> String {
    format!("account:{number}")
}

fn put(key: &str, number: i64) -> Value {
    json!({ "op": "put", "key": key, "value": number.to_string() })
}
