//! Reads the counters and the consumer groups of a large stream.

use std::collections::BTreeMap;

use crate::connection::Reply;
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use slipring_formats::rdb::{Consumer, Group, Pending, Stream, StreamId};
use slipring_interchange::{Command, command, id_text, parse_id};

use crate::transfer::progress::now_ms;
use crate::transfer::server::Server;

/// The most pending entries of a stream. They are in memory together.
const PENDING_MAX: usize = 500_000;
const PAGE_ENTRIES: usize = 1000;

/// The fields of a reply to XINFO. Older servers lack some.
struct Info(BTreeMap<String, Reply>);

/// The stream without its entries. `None` if the key is no stream any more.
pub(super) fn read(server: &mut Server, database: u32, key: &Bytes) -> anyhow::Result<Option<Stream>> {
    let mut ask = |command: Command| match server.try_ask(database, command)? {
        reply
            if reply.is_error("WRONGTYPE")
                || reply.is_error("NOGROUP")
                || reply.text() == "ERR no such key" =>
        {
            Ok(Reply::Nil)
        }
        reply @ Reply::Error(_) => bail!(reply.text()),
        reply => Ok(reply),
    };
    let info = Info::of(ask(command([&"XINFO", &"STREAM", key]))?);
    let Some(last_id) = info.id("last-generated-id") else { return Ok(None) };
    let (mut groups, mut pending_count) = (Vec::new(), 0);
    for group in ask(command([&"XINFO", &"GROUPS", key]))?.items().into_iter().map(Info::of) {
        let name = group.name();
        groups.push(Group {
            last_id: group.id("last-delivered-id").unwrap_or_default(),
            entries_read: group.count("entries-read"),
            consumers: consumers(&mut ask, (key, &name), &mut pending_count)?,
            name,
        });
    }
    Ok(Some(Stream {
        entries: Vec::new(),
        last_id,
        max_deleted_id: info.id("max-deleted-entry-id").unwrap_or_default(),
        entries_added: info.count("entries-added").or(info.count("length")).unwrap_or(0),
        groups,
    }))
}

/// The highest id that a stream has ever had.
pub(crate) fn last_id(server: &mut Server, database: u32, key: &Bytes) -> anyhow::Result<StreamId> {
    let info = Info::of(server.ask(database, command([&"XINFO", &"STREAM", key]))?);
    info.id("last-generated-id").context("the stream has no last id")
}

/// The next possible id.
pub(super) fn after((ms, sequence): StreamId) -> Option<StreamId> {
    sequence.checked_add(1).map(|next| (ms, next)).or(ms.checked_add(1).map(|next| (next, 0)))
}

fn consumers(
    ask: &mut dyn FnMut(Command) -> anyhow::Result<Reply>,
    (key, group): (&Bytes, &Bytes),
    pending_count: &mut usize,
) -> anyhow::Result<Vec<Consumer>> {
    let ago = |idle: Option<u64>| idle.map_or(0, |ms| now_ms().saturating_sub(ms));
    let mut found: BTreeMap<Bytes, (u64, Vec<Pending>)> = BTreeMap::new();
    for info in ask(command([&"XINFO", &"CONSUMERS", key, group]))?.items().into_iter().map(Info::of) {
        found.insert(info.name(), (ago(info.count("idle")), Vec::new()));
    }
    let mut next = Some((0, 0));
    while let Some(start) = next.take() {
        for entry in
            ask(command([&"XPENDING", key, group, &id_text(start), &"+", &PAGE_ENTRIES.to_string()]))?.items()
        {
            let [id, name, idle, count] =
                entry.items().try_into().ok().context("a pending entry is damaged")?;
            let id = parse_id(&id.bytes()).context("an id is damaged")?;
            let pending =
                Pending { id, delivered_ms: ago(idle.count()), deliveries: count.count().unwrap_or(1) };
            found.entry(name.bytes()).or_default().1.push(pending);
            next = after(id);
            *pending_count += 1;
        }
        ensure!(*pending_count <= PENDING_MAX, "its groups have more than {PENDING_MAX} pending entries");
    }
    let consumer = |(name, (seen_ms, pending))| Consumer { name, seen_ms, active_ms: Some(seen_ms), pending };
    Ok(found.into_iter().map(consumer).collect())
}

impl Info {
    fn of(reply: Reply) -> Self {
        Self(reply.fields().into_iter().map(|(name, value)| (name.text(), value)).collect())
    }

    fn name(&self) -> Bytes {
        self.0.get("name").cloned().map(Reply::bytes).unwrap_or_default()
    }

    fn id(&self, field: &str) -> Option<StreamId> {
        parse_id(self.0.get(field)?.text().as_bytes())
    }

    fn count(&self, field: &str) -> Option<u64> {
        self.0.get(field)?.count()
    }
}
