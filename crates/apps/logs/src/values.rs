//! The content of a change in a log with values: the value of a string, and the edits within a key as JSON.
//!
//! Invariant: content that does not fit its entry lies in the `part` entries just before it, and the entry has its hash.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::{Map, Value, json};
use slipring_logstore::tlog::sha256;
use slipring_model::saved_queue::SavedQueue;
use slipring_node::Changed;
use slipring_queue::saved;
use slipring_service::is_queue;
use slipring_service::keyspace::{Edit, Operand, take_sized};

/// With a value and edits of this size, an entry still has room for a key whose bytes JSON must all escape.
const INLINE_BYTES_MAX: usize = 12_000;
/// The same for the bytes of a part.
const PART_BYTES: usize = 30_000;

/// What values add to the entry of a change.
#[derive(Default)]
pub(crate) struct Content {
    pub(crate) fields: Map<String, Value>,
    /// The parts of the value, and then those of the edits.
    pub(crate) parts: Vec<Bytes>,
    /// At least the size of the fields.
    pub(crate) inline_bytes: usize,
}

impl Content {
    /// In a bucket of the key-value service, only a queue has cells of its own.
    pub(crate) fn of(change: &Changed, is_key_value: bool) -> Self {
        let mut content = Self::default();
        let detail = change.detail.clone().unwrap_or_default();
        let mut edits = detail.edits.clone();
        let is_string = detail.collection.as_deref() == Some("string");
        let is_queue = |value| !is_string && is_queue(value);
        match (&change.value, detail.collection.as_ref().filter(|_| !is_string)) {
            (None, _) => {}
            (Some(_), Some(kind)) => {
                content.set("kind", kind.as_str());
                if edits.is_none() {
                    content.set("lacks_edits", true);
                }
            }
            (Some(value), None) if is_queue(value) && !detail.cells.is_empty() => {
                content.set("kind", "queue");
                edits = Some(message_edits(&detail.cells));
            }
            (Some(value), None) => {
                content.set("kind", if is_queue(value) { "queue" } else { "string" });
                content.set("bytes", value.len());
                if !detail.edits_string {
                    content.add_value(value);
                }
                if !is_key_value && !detail.cells.is_empty() {
                    edits = Some(cell_edits(&detail.cells));
                } else if is_empty_queue(value) {
                    // Even as the string that RESTORE writes, it may have replaced a full queue. Those messages end without a change of their cells.
                    let mut list = Vec::new();
                    Edit::append(&mut list, "clear", &[]);
                    edits = Some(list.into());
                }
            }
        }
        if let Some(edits) = edits {
            content.add_edits(&edits);
        }
        content
    }

    fn add_value(&mut self, value: &Bytes) {
        if value.len() > INLINE_BYTES_MAX {
            return self.add_parts("value_parts", value);
        }
        self.inline_bytes += 2 * value.len();
        match text_of(value) {
            Some(text) => self.set("value", text),
            None => self.set("value_base64", STANDARD.encode(value)),
        }
    }

    /// A list may have a million edits, so only a short one becomes a tree of values.
    fn add_edits(&mut self, list: &[u8]) {
        let mut text = Vec::new();
        serde_json::Serializer::new(&mut text)
            .collect_seq(Edit::each(list).map(AsJson))
            .expect("edits are plain data");
        if text.len() > INLINE_BYTES_MAX {
            self.set("edits_sha256", hex::encode(sha256(&text)));
            return self.add_parts("edits_parts", &text.into());
        }
        self.inline_bytes += text.len();
        self.set("edits", Edit::each(list).map(|edit| json!(AsJson(edit))).collect::<Value>());
    }

    fn add_parts(&mut self, field: &str, bytes: &Bytes) {
        self.set(field, bytes.len().div_ceil(PART_BYTES));
        self.parts.extend(bytes.chunks(PART_BYTES).map(|part| bytes.slice_ref(part)));
    }

    fn set(&mut self, field: &str, value: impl Into<Value>) {
        self.fields.insert(field.to_owned(), value.into());
    }
}

fn is_empty_queue(header: &[u8]) -> bool {
    saved::stats_in(header).is_some_and(|stats| [stats.waiting, stats.leased, stats.dead] == [0; 3])
}

fn message_edits(cells: &[(Bytes, Option<Bytes>)]) -> Bytes {
    let mut list = Vec::new();
    for (id, value) in cells {
        let mut queue = SavedQueue::default();
        if let Some(value) = value {
            saved::add_cell(&mut queue, id, value, None);
        }
        let id = ("id", Operand::Text(id));
        let Some(message) = queue.messages.first() else {
            Edit::append(&mut list, "remove", &[id]);
            continue;
        };
        let operands = [
            id,
            ("body", Operand::Text(&message.body)),
            ("attempt", Operand::Number(message.attempt.into())),
            ("visible_at_ms", Operand::Number(message.visible_at_ms)),
        ];
        Edit::append(&mut list, if message.is_dead { "set_dead" } else { "set" }, &operands);
    }
    list.into()
}

fn cell_edits(cells: &[(Bytes, Option<Bytes>)]) -> Bytes {
    let mut list = Vec::new();
    for (subkey, value) in cells {
        let subkey = ("subkey", Operand::Text(subkey));
        match value {
            Some(value) => Edit::append(&mut list, "set", &[subkey, ("value", Operand::Text(value))]),
            None => Edit::append(&mut list, "remove", &[subkey]),
        }
    }
    list.into()
}

/// The bytes as text, if JSON needs at most two bytes for each.
fn text_of(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes)
        .ok()
        .filter(|_| bytes.iter().all(|byte| matches!(byte, b' '..|b'\t'| b'\n' | b'\r')))
}

struct AsJson<T>(T);

impl Serialize for AsJson<Edit<'_>> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry("op", self.0.name)?;
        for (field, operand) in &self.0.operands {
            object.serialize_entry(field, &AsJson(*operand))?;
        }
        object.end()
    }
}

impl Serialize for AsJson<Operand<'_>> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Operand::Text(bytes) => match text_of(bytes) {
                Some(text) => serializer.serialize_str(text),
                None => serializer.collect_map([("base64", STANDARD.encode(bytes))]),
            },
            Operand::Texts(mut rest) => serializer
                .collect_seq(std::iter::from_fn(|| take_sized(&mut rest)).map(Operand::Text).map(AsJson)),
            Operand::Number(number) => serializer.serialize_u64(number),
            // JSON has no infinity, and some of its readers round numbers.
            Operand::Score(score) => serializer.serialize_str(format!("{score:?}").trim_end_matches(".0")),
            Operand::StreamId(ms, sequence) => serializer.collect_str(&format_args!("{ms}-{sequence}")),
        }
    }
}
