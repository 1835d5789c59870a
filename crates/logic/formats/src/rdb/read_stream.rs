//! Reads a stream: its nodes, its counters and its groups.
//!
//! A group lists its pending entries once with their deliveries, and each consumer then lists the ids that it owns.

use std::collections::BTreeMap;

use super::budget::ELEMENT_BYTES;
use super::cursor::Cursor;
use super::reader::Reader;
use super::value::{Consumer, Group, Invalid, Pending, Stream, StreamId, require, require_distinct};
use super::{code, stream_node};

/// The pending entries of a group that have no consumer yet.
type Unowned = BTreeMap<StreamId, Pending>;

/// Reads a stream of this type. A later type has all parts of an earlier type.
pub(super) fn read(reader: &mut Reader, kind: u8) -> Result<Stream, Invalid> {
    let mut stream = Stream::default();
    for _ in 0..reader.number()? {
        let key = reader.content()?;
        require(key.len() == size_of::<StreamId>())?;
        let node = reader.content()?;
        stream_node::read(raw_id(&mut Cursor(&key))?, &node, &mut reader.budget, &mut stream.entries)?;
    }
    let length = reader.number()?;
    stream.last_id = id(reader)?;
    stream.entries_added = length;
    if kind >= code::STREAM_2 {
        let _first_id = id(reader)?;
        stream.max_deleted_id = id(reader)?;
        stream.entries_added = reader.number()?;
    }
    require(length == stream.entries.len() as u64)?;
    require(stream.entries.is_sorted_by(|left, right| left.0 < right.0))?;
    require(stream.entries.last().is_none_or(|(id, _)| *id <= stream.last_id))?;
    stream.groups = reader.counted(|reader| group(reader, kind, &stream))?;
    require_distinct(&stream.groups, |group| &group.name)?;
    if kind >= code::STREAM_4 {
        skip_producers(reader)?;
    }
    Ok(stream)
}

fn group(reader: &mut Reader, kind: u8, stream: &Stream) -> Result<Group, Invalid> {
    reader.budget.charge(ELEMENT_BYTES)?;
    let (name, last_id) = (reader.element()?, id(reader)?);
    let entries_read = if kind >= code::STREAM_2 {
        Some(reader.number()?).filter(|count| i64::try_from(*count).is_ok())
    } else {
        entries_up_to(stream, last_id)
    };
    let mut unowned = Unowned::new();
    for _ in 0..reader.number()? {
        // The entry is in the map first and in a list later.
        reader.budget.charge(2 * ELEMENT_BYTES)?;
        let id = raw_id(&mut reader.cursor)?;
        let pending = Pending { id, delivered_ms: reader.time()?.unwrap_or(0), deliveries: reader.number()? };
        require(unowned.insert(id, pending).is_none())?;
    }
    let consumers = reader.counted(|reader| consumer(reader, kind, &mut unowned))?;
    require_distinct(&consumers, |consumer| &consumer.name)?;
    require(unowned.is_empty())?;
    if kind >= code::STREAM_5 {
        // An entry that XNACK released has no consumer.
        require(reader.number()? == 0)?;
    }
    Ok(Group { name, last_id, entries_read, consumers })
}

fn consumer(reader: &mut Reader, kind: u8, unowned: &mut Unowned) -> Result<Consumer, Invalid> {
    reader.budget.charge(ELEMENT_BYTES)?;
    let (name, seen_ms) = (reader.element()?, reader.time()?.unwrap_or(0));
    let active_ms = if kind >= code::STREAM_3 { reader.time()? } else { Some(seen_ms) };
    let mut pending =
        reader.counted(|reader| unowned.remove(&raw_id(&mut reader.cursor)?).ok_or(Invalid::Value))?;
    pending.sort_unstable_by_key(|pending| pending.id);
    Ok(Consumer { name, seen_ms, active_ms, pending })
}

/// The counter of a group in the oldest type, which has none. Redis derives it only at the ends of the stream.
fn entries_up_to(stream: &Stream, id: StreamId) -> Option<u64> {
    match stream.entries.first() {
        None => Some(0),
        Some(_) if id == stream.last_id => Some(stream.entries_added),
        Some((first, _)) => (id <= *first).then_some((id == *first).into()),
    }
}

/// Skips the state of XADD with IDMP: two settings, the recent ids of each producer, and two counters.
fn skip_producers(reader: &mut Reader) -> Result<(), Invalid> {
    let _settings = (reader.number()?, reader.number()?);
    for _ in 0..reader.number()? {
        let _producer = reader.content()?;
        for _ in 0..reader.number()? {
            let _message = (reader.content()?, id(reader)?);
        }
    }
    let _counters = (reader.number()?, reader.number()?);
    Ok(())
}

fn id(reader: &mut Reader) -> Result<StreamId, Invalid> {
    Ok((reader.number()?, reader.number()?))
}

fn raw_id(cursor: &mut Cursor) -> Result<StreamId, Invalid> {
    Ok((u64::from_be_bytes(cursor.array()?), u64::from_be_bytes(cursor.array()?)))
}
