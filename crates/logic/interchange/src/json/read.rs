//! Reads JSON lines into records, and checks that each value keeps the rules of its type.

use std::collections::{BTreeMap, BTreeSet};
use std::io::BufRead;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use slipring_formats::rdb::{Consumer, Field, Group, Pending, Piece, Record, Stream, StreamId, Value};
use slipring_model::limits::SIBLINGS_MAX;

use super::line::{ConsumerState, GroupState, Id, Line, Pairs, Score, StreamState, Text, Time};
use super::native::{QueueState, SiblingState};
use super::objects::Objects;
use crate::aof::Item;
use crate::native::{Content, Native};
use crate::text::quoted;

/// The reason why a file cannot be read to its end.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct Damage {
    /// The line on which the object begins.
    pub line: u64,
    /// The cause.
    pub cause: String,
}

/// A key that the next line must continue.
struct OpenKey {
    identity: (u32, Bytes, String),
    expires_at: Option<u64>,
    last_id: StreamId,
}

/// Gives each item to `each`, and stops at its first error. The input is in UTF-8.
pub fn read<E: From<Damage>>(
    input: &mut dyn BufRead,
    each: &mut dyn FnMut(Item) -> Result<(), E>,
) -> Result<(), E> {
    let (mut objects, mut open) = (Objects::new(input), None);
    loop {
        let next = objects.advance().and_then(|has_object| match (has_object, &open) {
            (true, _) => item(&objects.text, &mut open).map(Some),
            (false, None) => Ok(None),
            (false, Some(_)) => Err("the file is cut short: its last object has \"more\": true".to_owned()),
        });
        match next.map_err(|cause| Damage { line: objects.line, cause })? {
            Some(item) => each(item)?,
            None => return Ok(()),
        }
    }
}

fn item(text: &[u8], open: &mut Option<OpenKey>) -> Result<Item, String> {
    let text = str::from_utf8(text).map_err(|_| "the text is not in UTF-8; save the file as UTF-8")?;
    let mut line: Line<&RawValue> = parse(text)?;
    let kind = line.kind.take().map_or("string".to_owned(), |kind| kind.trim().to_ascii_lowercase());
    if kind == "function" && open.is_none() {
        let Text(code) = parse(line.value.get())?;
        let library = code.starts_with(b"#!").then_some(Item::Record(Record::Library(code)));
        return library.ok_or_else(|| "the code of a library must begin with \"#!lua name=\"".to_owned());
    }
    let Text(key) = line.key.take().ok_or("the object has no \"key\"")?;
    let earlier = open.take();
    let in_key = |cause: String| format!("{cause}, in the key {}", quoted(&key));
    let database = line.database.unwrap_or(0);
    let is_first = earlier.is_none();
    let is_last = line.more != Some(true);
    let identity = (database, key.clone(), kind.clone());
    if earlier.as_ref().is_some_and(|earlier| earlier.identity != identity) {
        return Err(
            "the object before has \"more\": true, so this one needs the same key and type".to_owned()
        );
    }
    if line.fields_expire_at_ms.is_some() && kind != "hash" || line.stream.is_some() && kind != "stream" {
        return Err(in_key(
            "only a hash has \"fields_expire_at_ms\", and only a stream has \"stream\"".to_owned(),
        ));
    }
    if !is_last && kind == "string" {
        return Err(in_key("a string cannot have \"more\"".to_owned()));
    }
    let expires_at =
        line.expires_at_ms.as_ref().map(|Time(ms)| *ms).or(earlier.as_ref().and_then(|key| key.expires_at));
    let mut last_id = earlier.map_or((0, 0), |key| key.last_id);
    let item = match kind.as_str() {
        "siblings" => Item::Native(database, Native { content: siblings(&line).map_err(in_key)?, key }),
        "queue" => {
            let saved = parse::<QueueState>(line.value.get()).map_err(in_key)?.into_saved(expires_at);
            distinct(saved.ids(), "an id").map_err(in_key)?;
            Item::Native(database, Native { key, content: Content::Queue { saved, is_first, is_last } })
        }
        _ => {
            let value = value(&kind, &mut line, last_id).map_err(in_key)?;
            if value.is_void() && is_first || !is_last && value.count() == 0 {
                return Err(in_key("a collection needs an element".to_owned()));
            }
            if let Value::Stream(stream) = &value {
                last_id = stream.last_id;
            }
            Item::Record(Record::Piece(Piece { database, key, value, expires_at, is_first, is_last }))
        }
    };
    *open = (!is_last).then_some(OpenKey { identity, expires_at, last_id });
    Ok(item)
}

fn siblings(line: &Line<&RawValue>) -> Result<Content, String> {
    if line.more == Some(true) || line.expires_at_ms.is_some() {
        return Err("siblings cannot have \"more\", and each has its own \"expires_at_ms\"".to_owned());
    }
    let states: Vec<Option<SiblingState>> = parse(line.value.get())?;
    if !matches!(states.first(), Some(Some(_))) || states.len() > SIBLINGS_MAX {
        return Err(format!("a key has 1 to {SIBLINGS_MAX} siblings, and the first must not be null"));
    }
    let siblings = states.into_iter().map(|state| state.map(SiblingState::into_sibling).unwrap_or_default());
    Ok(Content::Siblings(siblings.collect()))
}

/// The entries of a stream must come after the id `after`.
fn value(kind: &str, line: &mut Line<&RawValue>, after: StreamId) -> Result<Value, String> {
    let text = line.value.get();
    let value = match kind {
        "string" => Value::String(parse::<Text>(text)?.0),
        "list" => Value::List(texts(parse(text)?)),
        "set" => {
            let (mut members, mut seen) = (texts(parse(text)?), BTreeSet::new());
            members.retain(|member| seen.insert(member.clone()));
            Value::Set(members)
        }
        "zset" => Value::SortedSet(pairs(text)?.map(|(member, Score(score))| (member, score)).collect()),
        "hash" => Value::Hash(fields(text, line.fields_expire_at_ms.take())?),
        "stream" => Value::Stream(stream(parse(text)?, line.stream.take(), after)?),
        _ => {
            return Err(
                "\"type\" must be string, list, set, zset, hash, stream, queue, siblings or function"
                    .to_owned(),
            );
        }
    };
    Ok(value)
}

fn fields(text: &str, times: Option<Pairs<Time>>) -> Result<Vec<Field>, String> {
    let times = times.into_iter().flat_map(|pairs| pairs.0);
    let times: BTreeMap<Bytes, u64> = times.map(|(Text(name), Time(ms))| (name, ms)).collect();
    let field = |(name, Text(value))| Field { expires_at: times.get(&name).copied(), name, value };
    Ok(pairs(text)?.map(field).collect())
}

fn stream(
    entries: Vec<(Id, Vec<Text>)>,
    state: Option<StreamState>,
    after: StreamId,
) -> Result<Stream, String> {
    let mut stream =
        Stream::of_entries(entries.into_iter().map(|(Id(id), words)| (id, texts(words))).collect());
    let ids = [after].into_iter().chain(stream.entries.iter().map(|(id, _)| *id));
    if !ids.is_sorted_by(|left, right| left < right) {
        return Err("the ids of the entries must rise".to_owned());
    }
    if stream.entries.iter().any(|(_, words)| words.is_empty() || words.len() % 2 == 1) {
        return Err("an entry needs fields, each with a value".to_owned());
    }
    stream.last_id = stream.last_id.max(after);
    if let Some(state) = state {
        // A person may have added entries.
        stream.max_deleted_id = state.max_deleted_id.0;
        stream.last_id = stream.last_id.max(state.last_id.0).max(stream.max_deleted_id);
        stream.entries_added = stream.entries_added.max(state.entries_added);
        distinct(state.groups.iter().map(|group| &group.name.0), "a group")?;
        stream.groups = state.groups.into_iter().map(group).collect::<Result<_, _>>()?;
    }
    Ok(stream)
}

fn group(state: GroupState) -> Result<Group, String> {
    distinct(state.consumers.iter().map(|consumer| &consumer.name.0), "a consumer")?;
    let pending = state.consumers.iter().flat_map(|consumer| &consumer.pending);
    distinct(pending.map(|(Id(id), ..)| id), "a pending entry")?;
    let consumer = |ConsumerState { name, seen_ms, pending }| {
        let pending = pending.into_iter().map(|(Id(id), delivered_ms, deliveries)| Pending {
            id,
            delivered_ms,
            deliveries,
        });
        let mut pending: Vec<Pending> = pending.collect();
        pending.sort_unstable_by_key(|pending| pending.id);
        Consumer { name: name.0, seen_ms, active_ms: Some(seen_ms), pending }
    };
    let consumers = state.consumers.into_iter().map(consumer).collect();
    Ok(Group { name: state.name.0, last_id: state.last_id.0, entries_read: state.entries_read, consumers })
}

fn pairs<'t, T: Deserialize<'t>>(text: &'t str) -> Result<impl Iterator<Item = (Bytes, T)>, String> {
    let Pairs(pairs) = parse(text)?;
    distinct(pairs.iter().map(|(Text(name), _)| name), "a field or a member")?;
    Ok(pairs.into_iter().map(|(Text(name), value)| (name, value)))
}

fn distinct<T: Ord>(mut names: impl Iterator<Item = T>, thing: &str) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    if names.all(|name| seen.insert(name)) { Ok(()) } else { Err(format!("{thing} comes twice")) }
}

fn texts(texts: Vec<Text>) -> Vec<Bytes> {
    texts.into_iter().map(|Text(bytes)| bytes).collect()
}

/// The position in an error of the parser is not that in the file, so it is left out.
fn parse<'t, T: Deserialize<'t>>(text: &'t str) -> Result<T, String> {
    const CAUSE_LETTERS_MAX: usize = 300;
    serde_json::from_str(text).map_err(|error| match error.to_string() {
        _ if error.is_eof() => {
            "the object does not end, so the file is cut short or lacks a brace".to_owned()
        }
        message => {
            let cause = message.rsplit_once(" at line ").map_or(message.as_str(), |(cause, _)| cause);
            cause.chars().take(CAUSE_LETTERS_MAX).collect()
        }
    })
}
