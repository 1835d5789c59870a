//! The commands that write a key into a bucket.
//!
//! A small key is one command. A large key is deleted first, then grows in steps, and gets its expiry last.
//!
//! Invariant: a step that has run, in whole or in part, may run again before the next step, with the same result.

use bytes::Bytes;
use slipring_formats::double;
use slipring_formats::rdb::{self, Field, Piece, Stream, StreamId, Value};

use crate::command::{Command, command};
use crate::text::id_text;

/// The most elements of one step, and the bytes at which it takes no more of them.
pub(crate) const ELEMENTS_MAX: usize = 1000;
const BYTES_MAX: usize = 1 << 20;
/// The bytes of a pending entry in a payload.
const PENDING_BYTES: usize = 48;
/// The latest time that HPEXPIREAT accepts.
pub(crate) const FIELD_EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

/// Commands that are sent together, and repeated together.
#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    /// The key, for messages.
    pub key: Bytes,
    /// The commands.
    pub commands: Vec<Command>,
    /// The rule for a repetition.
    pub kind: StepKind,
}

/// The rule for the repetition of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// The step replaces its key. It may run again, if all later steps run again too.
    Replacing,
    /// The step adds to its key. It may run again, but no other step may be under way.
    Adding,
    /// The step may run again only if it has had no effect.
    Once,
}

/// Turns the pieces of keys into steps.
#[derive(Debug, Default)]
pub struct Steps {
    /// The elements of the current key so far.
    length: u64,
}

impl Step {
    /// A step with one command that may be repeated.
    pub fn replacing(key: Bytes, command: Command) -> Self {
        Self { key, commands: vec![command], kind: StepKind::Replacing }
    }

    /// The deletion of a key.
    pub fn delete(key: &Bytes) -> Self {
        Self::replacing(key.clone(), command([&"DEL", key]))
    }

    /// Whether an error means that an earlier run of this step has stored its entries.
    pub fn is_repeated_by(&self, error: &[u8]) -> bool {
        self.kind == StepKind::Adding
            && error.starts_with(b"ERR The ID specified in XADD is equal or smaller")
    }
}

impl Steps {
    /// The steps for the next piece.
    pub fn of(&mut self, piece: &Piece) -> Vec<Step> {
        match whole(piece) {
            Some(whole) => vec![Step::replacing(piece.key.clone(), whole)],
            None => self.of_elements(piece),
        }
    }

    /// As [`Self::of`], for a collection whose payload the server may not read.
    pub fn of_elements(&mut self, piece: &Piece) -> Vec<Step> {
        let key = &piece.key;
        let mut steps = Vec::new();
        if piece.is_first {
            self.length = 0;
            steps.push(vec![command([&"DEL", key])]);
        }
        self.elements(key, &piece.value, &mut steps);
        if let (Value::Stream(stream), true) = (&piece.value, piece.is_last) {
            self.groups(key, stream, &mut steps);
        }
        if let Some(ms) = piece.expires_at.filter(|_| piece.is_last) {
            steps.push(vec![command([&"PEXPIREAT", key, &expiry_text(ms)])]);
        }
        steps
            .into_iter()
            .map(|commands| Step { key: key.clone(), commands, kind: StepKind::Adding })
            .collect()
    }

    fn elements(&mut self, key: &Bytes, value: &Value, steps: &mut Vec<Vec<Command>>) {
        let with = |name: &str, words: &[Bytes]| [&command([&name, key]), words].concat();
        match value {
            Value::String(_) => {}
            Value::Set(members) => {
                steps.extend(parts(members, Bytes::len).map(|part| vec![with("SADD", part)]))
            }
            Value::SortedSet(members) => {
                steps.extend(parts(members, |(member, _)| member.len()).map(|part| {
                    let words =
                        part.iter().flat_map(|(member, score)| [double::text(*score).into(), member.clone()]);
                    vec![with("ZADD", &words.collect::<Command>())]
                }))
            }
            Value::Hash(fields) => steps.extend(parts(fields, field_bytes).map(|part| hash_part(key, part))),
            Value::List(elements) => steps.extend(parts(elements, Bytes::len).map(|part| {
                // The first command removes the elements that an earlier run of this step has added.
                let undo = match self.length.checked_sub(1) {
                    Some(last) => command([&"LTRIM", key, &"0", &last.to_string()]),
                    None => command([&"DEL", key]),
                };
                self.length += part.len() as u64;
                vec![undo, with("RPUSH", part)]
            })),
            Value::Stream(stream) => steps.extend(parts(&stream.entries, entry_bytes).map(|part| {
                self.length += part.len() as u64;
                // An entry cannot be added before a later one, so a step stores all its entries or none.
                let added = part
                    .iter()
                    .map(|(id, words)| [&command([&"XADD", key, &id_text(*id)]), &words[..]].concat());
                [command([&"MULTI"])].into_iter().chain(added).chain([command([&"EXEC"])]).collect()
            })),
        }
    }

    /// XCLAIM ignores a pending entry that the stream no longer has.
    fn groups(&self, key: &Bytes, stream: &Stream, steps: &mut Vec<Vec<Command>>) {
        for group in &stream.groups {
            let (name, last) = (&group.name, id_text(group.last_id));
            let read = group.entries_read.map_or("-1".to_owned(), |count| count.to_string());
            steps.push(vec![
                command([&"XGROUP", &"DESTROY", key, name]),
                command([&"XGROUP", &"CREATE", key, name, &last, &"ENTRIESREAD", &read]),
            ]);
            let mut commands = Vec::new();
            for consumer in &group.consumers {
                commands.push(command([&"XGROUP", &"CREATECONSUMER", key, name, &consumer.name]));
                commands.extend(consumer.pending.iter().map(|pending| {
                    let (id, time, count) = (
                        id_text(pending.id),
                        pending.delivered_ms.to_string(),
                        pending.deliveries.to_string(),
                    );
                    let mut claim = command([&"XCLAIM", key, name, &consumer.name, &"0", &id]);
                    claim.extend(command([&"TIME", &time, &"RETRYCOUNT", &count, &"FORCE", &"JUSTID"]));
                    claim
                }));
            }
            let mut commands = commands.into_iter().peekable();
            while commands.peek().is_some() {
                steps.push(commands.by_ref().take(ELEMENTS_MAX).collect());
            }
        }
        let (last, deleted) = (id_text(stream.last_id), id_text(stream.max_deleted_id));
        let added = stream.entries_added.max(self.length).to_string();
        steps.push(vec![command([
            &"XSETID",
            key,
            &last,
            &"ENTRIESADDED",
            &added,
            &"MAXDELETEDID",
            &deleted,
        ])]);
    }
}

/// The one command that writes a small key.
fn whole(piece: &Piece) -> Option<Command> {
    let (key, expiry) = (piece.key.clone(), piece.expires_at.map(expiry_text));
    let bytes = match &piece.value {
        Value::String(text) => {
            let expiry = expiry.into_iter().flat_map(|ms| ["PXAT".into(), ms]);
            return Some(["SET".into(), key, text.clone()].into_iter().chain(expiry).collect());
        }
        value if !piece.is_first || !piece.is_last || value.count() > ELEMENTS_MAX => return None,
        Value::List(elements) | Value::Set(elements) => elements.iter().map(Bytes::len).sum(),
        Value::SortedSet(members) => members.iter().map(|(member, _)| member.len()).sum(),
        Value::Hash(fields) => fields.iter().map(field_bytes).sum(),
        // The pending entries of an empty stream can arrive in no other way.
        Value::Stream(stream) if stream.entries.is_empty() => 0,
        Value::Stream(stream) => {
            let consumers = stream.groups.iter().flat_map(|group| &group.consumers);
            let pending =
                consumers.map(|consumer| consumer.name.len() + PENDING_BYTES * consumer.pending.len());
            stream.entries.iter().map(entry_bytes).chain(pending).sum::<usize>()
        }
    };
    (bytes <= BYTES_MAX).then(|| {
        let (expiry, payload) = (expiry.unwrap_or("0".into()), rdb::dump(&piece.value).into());
        vec!["RESTORE".into(), key, expiry, payload, "REPLACE".into(), "ABSTTL".into()]
    })
}

fn hash_part(key: &Bytes, fields: &[Field]) -> Vec<Command> {
    let mut set = command([&"HSET", key]);
    set.extend(fields.iter().flat_map(|field| [field.name.clone(), field.value.clone()]));
    let expiries = fields.iter().filter_map(|field| {
        let ms = field.expires_at?.min(FIELD_EXPIRY_MS_MAX).to_string();
        Some(command([&"HPEXPIREAT", key, &ms, &"FIELDS", &"1", &field.name]))
    });
    [set].into_iter().chain(expiries).collect()
}

/// Divides items into the parts of steps. A large item is a part of its own.
fn parts<T>(mut items: &[T], bytes_of: impl Fn(&T) -> usize) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = items.iter().take(ELEMENTS_MAX).take_while(|item| {
            bytes += bytes_of(item);
            bytes <= BYTES_MAX
        });
        let count = fitting.count().max(1);
        items.split_off(..count)
    })
}

/// Zero would mean that the key stays.
fn expiry_text(ms: u64) -> Bytes {
    ms.clamp(1, i64::MAX as u64).to_string().into()
}

fn field_bytes(field: &Field) -> usize {
    field.name.len() + field.value.len()
}

fn entry_bytes((_, words): &(StreamId, Vec<Bytes>)) -> usize {
    words.iter().map(|word| word.len() + size_of::<Bytes>()).sum()
}
