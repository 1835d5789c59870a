//! Writes a stream in the type of Redis 7.0, which has no place for the time at which a consumer was active.

use bytes::Bytes;

use super::stream_node::{self, Entry};
use super::value::{Group, Pending, Stream, StreamId};
use super::writer::Writer;

/// The defaults of `stream-node-max-entries` and `stream-node-max-bytes`. Redis keeps the nodes that it loads.
const NODE_ENTRIES_MAX: usize = 100;
const NODE_BYTES_MAX: usize = 4096;

/// Writes the nodes with some entries.
pub(super) fn entries(writer: &mut Writer, entries: &[Entry]) {
    for (first, entries) in nodes(entries) {
        writer.string(&raw_id(first.0));
        writer.string(&stream_node::write(first, entries));
    }
}

/// Writes the counters and the groups, which follow all nodes.
pub(super) fn tail(writer: &mut Writer, stream: &Stream, length: u64, first_id: StreamId) {
    writer.number(length);
    id(writer, stream.last_id);
    id(writer, first_id);
    id(writer, stream.max_deleted_id);
    writer.number(stream.entries_added);
    writer.counted(&stream.groups, group);
}

/// Divides the entries into nodes. Returns the first entry and all entries of each node.
pub(super) fn nodes(mut entries: &[Entry]) -> Vec<(&Entry, &[Entry])> {
    let mut nodes = Vec::new();
    while let Some(first) = entries.first() {
        let mut bytes = 0;
        let fitting = entries.iter().take(NODE_ENTRIES_MAX).take_while(|(_, content)| {
            bytes += content.iter().map(Bytes::len).sum::<usize>();
            bytes <= NODE_BYTES_MAX
        });
        let (node, rest) = entries.split_at(fitting.count().max(1));
        nodes.push((first, node));
        entries = rest;
    }
    nodes
}

fn group(writer: &mut Writer, group: &Group) {
    writer.string(&group.name);
    id(writer, group.last_id);
    writer.number(group.entries_read.unwrap_or(u64::MAX));
    let mut pending: Vec<&Pending> = group.consumers.iter().flat_map(|consumer| &consumer.pending).collect();
    pending.sort_unstable_by_key(|pending| pending.id);
    writer.counted(&pending, |writer, pending| {
        writer.raw(&raw_id(pending.id));
        writer.time(pending.delivered_ms);
        writer.number(pending.deliveries);
    });
    writer.counted(&group.consumers, |writer, consumer| {
        writer.string(&consumer.name);
        writer.time(consumer.seen_ms);
        writer.counted(&consumer.pending, |writer, pending| writer.raw(&raw_id(pending.id)));
    });
}

fn id(writer: &mut Writer, (ms, sequence): StreamId) {
    writer.number(ms);
    writer.number(sequence);
}

fn raw_id((ms, sequence): StreamId) -> [u8; 16] {
    (u128::from(ms) << 64 | u128::from(sequence)).to_be_bytes()
}
