//! Reads a stream: its nodes, its counters and its groups.
//!
//! A group lists its pending entries once with their deliveries, and each consumer then lists the ids that it owns.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::budget::ELEMENT_BYTES;
use super::reader::{Reader, Sink};
use super::stream_node::Entry;
use super::value::{Consumer, Group, Invalid, Pending, Stream, StreamId, Value, require, require_distinct};
use super::{code, stream_node};

/// The pending entries of a group that have no consumer yet.
type Unowned = BTreeMap<StreamId, Pending>;

/// The entries of all pieces so far.
#[derive(Default)]
struct Extent {
    count: u64,
    first_id: Option<StreamId>,
    last_id: Option<StreamId>,
}

/// Reads a stream of this type, and returns its last piece. A later type has all parts of an earlier type.
pub(super) fn read(reader: &mut Reader, kind: u8, sink: Sink) -> Result<Stream, Invalid> {
    let mut extent = Extent::default();
    let entries = reader.in_pieces(
        |entries| sink(Value::Stream(Stream::of_entries(entries))),
        |reader, entries| node(reader, entries, &mut extent),
    )?;
    // Some servers have saved a length that counts deleted entries. Redis loads such a stream, so only the entries count here.
    let _length = reader.number()?;
    let mut stream =
        Stream { entries, last_id: id(reader)?, entries_added: extent.count, ..Stream::default() };
    if kind >= code::STREAM_2 {
        let _first_id = id(reader)?;
        stream.max_deleted_id = id(reader)?;
        stream.entries_added = reader.number()?.max(extent.count);
    }
    require(extent.last_id <= Some(stream.last_id))?;
    stream.groups = reader.counted(|reader| group(reader, kind, &stream, extent.first_id))?;
    require_distinct(&stream.groups, |group| &group.name)?;
    if kind >= code::STREAM_4 {
        skip_producers(reader)?;
    }
    Ok(stream)
}

fn node(reader: &mut Reader, entries: &mut Vec<Entry>, extent: &mut Extent) -> Result<(), Invalid> {
    let base = raw_id(reader.content()?.as_ref().try_into().map_err(|_| Invalid::Value)?);
    let (node, count_before) = (reader.content()?, entries.len());
    if reader.skipped.is_none() {
        stream_node::read(base, &node, &mut reader.budget, entries)?;
    }
    for (id, _) in entries.iter().skip(count_before) {
        require(extent.last_id.replace(*id) < Some(*id))?;
        extent.first_id.get_or_insert(*id);
        extent.count += 1;
    }
    Ok(())
}

fn group(
    reader: &mut Reader,
    kind: u8,
    stream: &Stream,
    first_id: Option<StreamId>,
) -> Result<Group, Invalid> {
    reader.budget.charge(ELEMENT_BYTES)?;
    let (name, last_id) = (reader.element()?, id(reader)?);
    let entries_read = if kind >= code::STREAM_2 {
        Some(reader.number()?).filter(|count| i64::try_from(*count).is_ok())
    } else {
        entries_up_to(stream, first_id, last_id)
    };
    let mut unowned = Unowned::new();
    for _ in 0..reader.number()? {
        // The entry is in the map first and in a list later.
        reader.budget.charge(2 * ELEMENT_BYTES)?;
        let id = raw_id(reader.source.array()?);
        let pending = Pending { id, delivered_ms: reader.time()?.unwrap_or(0), deliveries: reader.number()? };
        require(unowned.insert(id, pending).is_none())?;
    }
    let mut consumers = reader.counted(|reader| consumer(reader, kind, &mut unowned))?;
    require_distinct(&consumers, |consumer| &consumer.name)?;
    if kind >= code::STREAM_5 {
        adopt(&mut consumers, owned(reader, &mut unowned)?);
    }
    require(unowned.is_empty())?;
    Ok(Group { name, last_id, entries_read, consumers })
}

fn consumer(reader: &mut Reader, kind: u8, unowned: &mut Unowned) -> Result<Consumer, Invalid> {
    reader.budget.charge(ELEMENT_BYTES)?;
    let (name, seen_ms) = (reader.element()?, reader.time()?.unwrap_or(0));
    let active_ms = if kind >= code::STREAM_3 { reader.time()? } else { Some(seen_ms) };
    Ok(Consumer { name, seen_ms, active_ms, pending: owned(reader, unowned)? })
}

/// Reads a list of ids, and takes their pending entries.
fn owned(reader: &mut Reader, unowned: &mut Unowned) -> Result<Vec<Pending>, Invalid> {
    let mut pending =
        reader.counted(|reader| unowned.remove(&raw_id(reader.source.array()?)).ok_or(Invalid::Value))?;
    pending.sort_unstable_by_key(|pending| pending.id);
    Ok(pending)
}

/// Gives the entries that XNACK released to the consumer with the empty name, which XPENDING shows for them in Redis.
fn adopt(consumers: &mut Vec<Consumer>, released: Vec<Pending>) {
    if let Some(consumer) = consumers.iter_mut().find(|consumer| consumer.name.is_empty()) {
        consumer.pending.extend(released);
        consumer.pending.sort_unstable_by_key(|pending| pending.id);
    } else if !released.is_empty() {
        consumers.push(Consumer { name: Bytes::new(), seen_ms: 0, active_ms: None, pending: released });
    }
}

/// The counter of a group in the oldest type, which has none. Redis derives it only at the ends of the stream.
fn entries_up_to(stream: &Stream, first_id: Option<StreamId>, id: StreamId) -> Option<u64> {
    match first_id {
        None => Some(0),
        Some(_) if id == stream.last_id => Some(stream.entries_added),
        Some(first) => (id <= first).then_some((id == first).into()),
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

fn raw_id(bytes: [u8; 16]) -> StreamId {
    let id = u128::from_be_bytes(bytes);
    ((id >> 64) as u64, id as u64)
}
