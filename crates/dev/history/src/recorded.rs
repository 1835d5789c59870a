//! The simulator's search for a linearizable order, on a history that other clients have recorded.
//!
//! `tests/e2e/recording.py` writes such histories, and describes their format.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use serde_json::Value;
use slipring_sim::internals::check::linearizable::{Span, Step, Verdict, search};

/// The most attempts to place an operation of one key.
const STEPS_MAX: u64 = 20_000_000;
/// The keys that hold sums begin with this.
const COUNTER: &str = "counter";

/// The verdict on each key of a history: `linearizable`, `broken` or `undecided`.
/// Fails if a line is no operation.
pub(crate) fn verdicts(history: &str) -> anyhow::Result<Vec<(String, &'static str)>> {
    let lines: Vec<Value> = history.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let mut keys: BTreeMap<&str, Vec<Span<'_>>> = BTreeMap::new();
    for (place, line) in lines.iter().enumerate() {
        let (key, span) = span(place, line).with_context(|| format!("line {}: {line}", place + 1))?;
        keys.entry(key).or_default().extend(span);
    }
    let verdict = |spans: &[Span<'_>]| match search(spans, STEPS_MAX) {
        Verdict::Linearizable => "linearizable",
        Verdict::Broken { .. } => "broken",
        Verdict::Undecided => "undecided",
    };
    Ok(keys.into_iter().map(|(key, spans)| (key.to_owned(), verdict(&spans))).collect())
}

/// The key of a line, and its operation. A read without an answer has none, because it says nothing about the key.
fn span(place: usize, line: &Value) -> anyhow::Result<(&str, Option<Span<'_>>)> {
    let text = |name| line.get(name).and_then(Value::as_str);
    let needed = |name| text(name).with_context(|| format!("`{name}` is missing"));
    let (key, is_done) = (needed("key")?, line.get("done").and_then(Value::as_bool));
    // The search only compares times, so their unit does not matter.
    let start_ms = line.get("start").and_then(Value::as_u64).context("`start` is missing")?;
    let end_ms = line.get("end").and_then(Value::as_u64);
    let sum = || text("seen").map(str::parse).transpose();
    let step = match needed("call")? {
        "get" if end_ms.is_none() => return Ok((key, None)),
        "get" if key.starts_with(COUNTER) => Step::Total(sum()?.unwrap_or(0)),
        "get" => Step::Read(text("seen")),
        "set" => Step::Write(needed("value")?),
        "delete" => Step::Delete { is_done },
        "cas" => Step::CompareAndSet { expected: text("expected"), value: needed("value")?, is_done },
        "add" => {
            let delta = line.get("delta").and_then(Value::as_i64).context("`delta` is missing")?;
            Step::Add { delta, after: sum()? }
        }
        other => bail!("`{other}` is no call"),
    };
    Ok((key, Some(Span { place, start_ms, end_ms, step })))
}
