//! The simulator's rules for quorum buckets, on a history that real clients have recorded.
//!
//! `tests/e2e/storm_clients.py` writes such histories, with one operation on each line.

use anyhow::{Context, Result};
use serde::Deserialize;
use slipring_sim::internals::check::{Terms, check};
use slipring_sim::internals::{Action, BucketKind, Operation, Outcome, Violation};

/// Times are milliseconds since the run began.
#[derive(Deserialize)]
struct Line {
    bucket: String,
    key: String,
    client: String,
    #[serde(flatten)]
    call: Call,
    start: u64,
    end: u64,
    #[serde(flatten)]
    answer: Answer,
    is_final: bool,
}

#[derive(Deserialize)]
#[serde(tag = "call", rename_all = "lowercase")]
enum Call {
    Set { value: String, expires_at: Option<u64> },
    Delete,
    Get,
    Add { delta: i64 },
    Total,
}

#[derive(Deserialize)]
#[serde(tag = "outcome", content = "reply", rename_all = "lowercase")]
enum Answer {
    Text(Option<String>),
    Integer(i64),
    Refused(String),
    Unknown(String),
    Error(String),
}

/// The first promise that a history breaks. Fails if a line is no operation.
pub(crate) fn verdict(history: &str, skew_ms: u64) -> Result<Result<(), Violation>> {
    let mut operations = Vec::new();
    for (number, line) in (1..).zip(history.lines()) {
        operations.push(operation(line).with_context(|| format!("line {number}: {line}"))?);
    }
    Ok(check(&operations, &Terms { skew_ms, ..Terms::default() }).map(drop))
}

fn operation(line: &str) -> Result<Operation> {
    let Line { bucket, key, client, call, start, end, answer, is_final } = serde_json::from_str(line)?;
    let bucket = BucketKind::ALL.into_iter().find(|kind| kind.name() == bucket).context("unknown bucket")?;
    let outcome = outcome(&call, answer);
    let action = match call {
        Call::Set { value, expires_at } => Action::Set { value, expires_at },
        Call::Delete => Action::Delete,
        Call::Get => Action::Get,
        Call::Add { delta } => Action::Add(delta),
        Call::Total => Action::Total,
    };
    Ok(Operation { bucket, key, client, action, start_ms: start, end: Some((end, outcome)), is_final })
}

fn outcome(call: &Call, answer: Answer) -> Outcome {
    match (call, answer) {
        (_, Answer::Refused(text)) => Outcome::Refused(text),
        (_, Answer::Unknown(text)) => Outcome::Unknown(text),
        (_, Answer::Error(text)) => Outcome::Broken(text),
        (Call::Set { .. }, Answer::Text(Some(text))) if text == "OK" => Outcome::Written,
        (Call::Delete, Answer::Integer(1)) => Outcome::Written,
        (Call::Delete, Answer::Integer(0)) => Outcome::NothingThere,
        (Call::Add { .. }, Answer::Integer(sum)) => Outcome::Added(sum),
        (Call::Get, Answer::Text(value)) => Outcome::Found(value),
        (Call::Total, Answer::Text(None)) => Outcome::Counted(0),
        (Call::Total, Answer::Text(Some(text))) => match text.parse() {
            Ok(sum) => Outcome::Counted(sum),
            Err(_) => Outcome::Broken(format!("the counter is {text:?}")),
        },
        (_, Answer::Text(text)) => Outcome::Broken(format!("unexpected reply {text:?}")),
        (_, Answer::Integer(number)) => Outcome::Broken(format!("unexpected reply {number}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: &str = r#""call": "set", "value": "a", "start": 0, "end": 10"#;
    const GET: &str = r#""call": "get", "start": 20, "end": 30"#;

    /// The checker that rejects a write and a later read with these answers.
    fn rejecting_checker(write: &str, read: &str) -> Option<&'static str> {
        let common = r#""bucket": "fsync", "key": "k", "client": "c", "is_final": false"#;
        let history = format!("{{{common}, {SET}, {write}}}\n{{{common}, {GET}, {read}}}\n");
        verdict(&history, 0).unwrap().err().map(|violation| violation.checker)
    }

    #[test]
    fn answers_reach_the_checkers() {
        let acked = r#""outcome": "text", "reply": "OK""#;
        let found = r#""outcome": "text", "reply": "a""#;
        let missing = r#""outcome": "text", "reply": null"#;
        assert_eq!(rejecting_checker(acked, found), None);
        assert_eq!(rejecting_checker(acked, missing), Some("no_lost_write"));
        assert_eq!(rejecting_checker(r#""outcome": "unknown", "reply": "late""#, missing), None);
        assert_eq!(rejecting_checker(r#""outcome": "refused", "reply": "few""#, found), Some("no_phantom"));
        assert!(rejecting_checker(acked, r#""outcome": "error", "reply": "CORRUPT""#).is_some());
        assert!(rejecting_checker(acked, r#""outcome": "integer", "reply": 1"#).is_some());
    }
}
