//! Reads YAML within limits of nesting and size. An alias counts with all that it stands for.
//!
//! Every scalar becomes text, because only its field tells whether `1` is a number. A field without a value is left out.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use granit_parser::{Event, Parser, ScalarStyle};
use serde_json::{Map, Value};

/// The most lists and maps inside each other. A level of descriptors takes two.
const DEPTH_MAX: usize = 64;
/// The most scalars, lists and maps, and the most bytes of text.
const VALUES_MAX: usize = 200_000;
const TEXT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The key that adds the fields of other maps.
const MERGE: &str = "<<";

/// The one document in a text.
pub(super) fn read(text: &str) -> anyhow::Result<Value> {
    let mut reader = Reader::default();
    for event in Parser::new_from_str(text) {
        let (event, span) = event?;
        reader.take(event).with_context(|| format!("line {}", span.start.line()))?;
    }
    reader.document.context("the file is empty")
}

#[derive(Default)]
struct Reader {
    /// The lists and maps that have not ended, the outermost first.
    open: Vec<Open>,
    anchors: BTreeMap<usize, Value>,
    document: Option<Value>,
    size: Size,
}

/// A list, or the keys and values of a map in turn.
struct Open {
    items: Vec<Value>,
    /// 0 if there is none.
    anchor: usize,
}

/// The size of all values so far.
#[derive(Default)]
struct Size {
    values: usize,
    text_bytes: usize,
}

impl Reader {
    fn take(&mut self, event: Event<'_>) -> anyhow::Result<()> {
        let (value, anchor) = match event {
            Event::Scalar { value: text, style, anchor_id: anchor, .. } => {
                self.size.add(text.len(), self.open.len())?;
                let is_null = matches!(style, ScalarStyle::Plain { .. })
                    && ["", "~", "null", "Null", "NULL"].contains(&&*text);
                (if is_null { Value::Null } else { Value::String(text.into_owned()) }, anchor)
            }
            Event::Alias { anchor_id: anchor, .. } => {
                let value = self.anchors.get(&anchor).context("an alias is inside of its own anchor")?;
                self.size.add_copy(value, self.open.len())?;
                (value.clone(), 0)
            }
            Event::SequenceStart { anchor_id: anchor, .. }
            | Event::MappingStart { anchor_id: anchor, .. } => {
                self.open.push(Open { items: Vec::new(), anchor });
                return self.size.add(0, self.open.len());
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let Open { items, anchor } = self.open.pop().context("nothing is open that could end")?;
                (
                    if matches!(event, Event::MappingEnd { .. }) { map(items)? } else { Value::Array(items) },
                    anchor,
                )
            }
            _ => return Ok(()),
        };
        if anchor != 0 {
            self.size.add_copy(&value, self.open.len())?;
            self.anchors.insert(anchor, value.clone());
        }
        match self.open.last_mut() {
            Some(open) => open.items.push(value),
            None if value.is_null() => {}
            None => {
                ensure!(self.document.replace(value).is_none(), "a file has one document, with one domain")
            }
        }
        Ok(())
    }
}

impl Size {
    fn add(&mut self, text_bytes: usize, depth: usize) -> anyhow::Result<()> {
        self.values += 1;
        self.text_bytes += text_bytes;
        ensure!(depth <= DEPTH_MAX, "more than {DEPTH_MAX} lists and maps are inside each other");
        ensure!(
            self.values <= VALUES_MAX && self.text_bytes <= TEXT_BYTES_MAX,
            "with all aliases, the file has more than {VALUES_MAX} values or {TEXT_BYTES_MAX} bytes of text"
        );
        Ok(())
    }

    /// Counts a copy before it is made.
    fn add_copy(&mut self, value: &Value, depth: usize) -> anyhow::Result<()> {
        self.add(value.as_str().map_or(0, str::len), depth)?;
        match value {
            Value::Array(items) => items.iter().try_for_each(|item| self.add_copy(item, depth + 1)),
            Value::Object(fields) => fields.iter().try_for_each(|(key, value)| {
                self.add(key.len(), depth + 1)?;
                self.add_copy(value, depth + 1)
            }),
            _ => Ok(()),
        }
    }
}

fn map(items: Vec<Value>) -> anyhow::Result<Value> {
    let (mut fields, mut items) = (Map::new(), items.into_iter());
    while let Some((key, value)) = items.next().zip(items.next()) {
        let Value::String(key) = key else { bail!("the name of a field must be text") };
        ensure!(!fields.contains_key(&key), "the field {key:?} is there twice");
        fields.insert(key, value);
    }
    let merged = match fields.remove(MERGE) {
        Some(Value::Array(maps)) => maps,
        other => other.into_iter().collect(),
    };
    for other in merged {
        let Value::Object(other) = other else { bail!("{MERGE} needs a map, or a list of maps") };
        for (key, value) in other {
            fields.entry(key).or_insert(value);
        }
    }
    fields.retain(|_, value| !value.is_null());
    Ok(Value::Object(fields))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn aliases_and_merges_are_resolved() {
        let text = "---\na: &a {b: 01, c: 'null'}\nd: {b: x, <<: *a}\ne: [*a]\nf:\n---\n";
        let a = json!({ "b": "01", "c": "null" });
        assert_eq!(read(text).expect("valid"), json!({ "a": a, "d": { "b": "x", "c": "null" }, "e": [a] }));
    }

    #[test]
    fn text_that_would_cost_too_much_is_refused() {
        let chain = |item: fn(usize) -> String| {
            let lines: Vec<_> = (1..99).map(|at| format!("- &a{at} [{}]", item(at - 1))).collect();
            format!("- &a0 x\n{}", lines.join("\n"))
        };
        for (text, reason) in [
            (format!("{}{}", "[".repeat(65), "]".repeat(65)), "inside each other"),
            ("- ".repeat(100_000), "inside each other"),
            (chain(|before| format!("*a{before}")), "inside each other"),
            (chain(|before| format!("*a{before}, ").repeat(9)), "values"),
            (format!("[&a {}, {}]", "x".repeat(100_000), "*a, ".repeat(50)), "bytes of text"),
            ("&a [*a]".to_owned(), "own anchor"),
            ("a: 1\na: 2".to_owned(), "twice"),
            ("a: 1\n---\na: 2".to_owned(), "one document"),
            ("# nothing".to_owned(), "empty"),
        ] {
            let refusal = format!("{:#}", read(&text).expect_err("refused"));
            assert!(refusal.contains(reason), "{refusal}");
        }
        assert!(read(&"[".repeat(100_000)).is_err());
    }
}
