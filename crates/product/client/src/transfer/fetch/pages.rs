//! Reads a large key in pages, each of which becomes a piece.
//!
//! The size of a page follows that of the elements. If the key disappears during the read, it ends early.

use std::collections::BTreeSet;

use crate::connection::Reply;
use anyhow::{Context, bail};
use bytes::Bytes;
use slipring_formats::double;
use slipring_formats::rdb::{Field, Piece, Record, Skip, Stream, StreamId, Value};
use slipring_interchange::{Command, command, id_text, parse_id, quoted};

use super::seen::SeenMembers;
use super::{Each, Fetched, Fetcher, Measured, groups, members, on, scanned, words};
use crate::transfer::server::Server;

/// The elements of the first page and of the largest one, and the bytes that a page should have.
const FIRST_COUNT: usize = 8;
const COUNT_MAX: usize = 1000;
const PAGE_BYTES: usize = 1 << 20;

struct Pages<'p> {
    server: &'p mut Server,
    each: Each<'p>,
    database: u32,
    key: &'p Bytes,
    expires_at: Option<u64>,
    /// The elements to ask for.
    count: usize,
    is_first: bool,
    /// The reason why the key cannot be stored, once a page has shown one.
    skipped: Option<Skip>,
}

/// Reads a key that was measured a moment ago.
pub(super) fn read(
    fetcher: &mut Fetcher,
    database: u32,
    measured: &Measured,
    expires_at: Option<u64>,
    each: Each,
) -> anyhow::Result<()> {
    let server = &mut fetcher.server;
    let key = measured.key;
    let mut pages =
        Pages { server, each, database, key, expires_at, count: FIRST_COUNT, is_first: true, skipped: None };
    let last = match measured.kind.as_str() {
        "list" => pages.list(measured.size).map(|()| Some(Value::List(Vec::new()))),
        "set" if fetcher.has_expiring_members => pages.scan("SSCAN", |pages, members| pages.members(members)),
        "set" => pages.scan("SSCAN", |_, members| Ok(Value::Set(members))),
        "zset" => pages.scan("ZSCAN", |_, words| scores(&words)),
        "hash" => pages.scan("HSCAN", |pages, words| pages.fields(&words)),
        "stream" => pages.stream((0, 0)),
        _ => pages.page(|_| on("GET", key)).map(|reply| reply.map(|text| Value::String(text.bytes()))),
    };
    let last = last.with_context(|| format!("cannot read the key {}", quoted(key)))?;
    if let Some(reason) = pages.skipped {
        return (pages.each)(Fetched::Record(Record::Skipped { database, key: key.clone(), reason }));
    }
    match last {
        Some(value) if !pages.is_first || !value.is_void() => pages.emit(value, true),
        _ => (pages.each)(Fetched::Absent(key.clone())),
    }
}

/// Reads the entries of a stream after an id, and its groups, as pieces that continue the key.
pub(crate) fn read_stream_after(
    server: &mut Server,
    database: u32,
    key: &Bytes,
    id: StreamId,
    each: Each,
) -> anyhow::Result<()> {
    let mut pages = Pages {
        server,
        each,
        database,
        key,
        expires_at: None,
        count: FIRST_COUNT,
        is_first: false,
        skipped: None,
    };
    let last = pages.stream(groups::after(id).context("the stream is full")?)?;
    pages.emit(last.context("the key is no stream any more")?, true)
}

pub(crate) fn first_id(server: &mut Server, database: u32, key: &Bytes) -> anyhow::Result<StreamId> {
    let reply = server.ask(database, command([&"XRANGE", key, &"-", &"+", &"COUNT", &"1"]))?;
    reply.items().pop().and_then(entry).map(|(id, _)| id).context("the stream is empty")
}

impl Pages<'_> {
    /// Stops at `length`, because a writer may append faster than the pages come.
    fn list(&mut self, length: u64) -> anyhow::Result<()> {
        let (key, mut start) = (self.key, 0);
        while (start as u64) < length {
            let range = |count: usize| {
                command([&"LRANGE", key, &start.to_string(), &(start + count - 1).to_string()])
            };
            let Some(elements) = self.page(range)?.map(words).filter(|page| !page.is_empty()) else { break };
            start += elements.len();
            self.emit(Value::List(elements), false)?;
        }
        Ok(())
    }

    /// Returns the last piece, which is empty.
    fn scan(
        &mut self,
        name: &str,
        value: impl Fn(&mut Self, Vec<Bytes>) -> anyhow::Result<Value>,
    ) -> anyhow::Result<Option<Value>> {
        let (key, mut next) = (self.key, Some(Bytes::from("0")));
        let words_per_member = if name == "SSCAN" { 1 } else { 2 };
        let mut seen = SeenMembers::default();
        while let Some(cursor) = next {
            let scan = |count: usize| command([&name, key, &cursor, &"COUNT", &count.to_string()]);
            let Some(reply) = self.page(scan)? else { break };
            let words;
            (next, words) = scanned(reply)?;
            let piece = value(self, seen.keep_new(&words, words_per_member))?;
            if self.skipped.is_some() {
                return Ok(None);
            }
            self.emit(piece, false)?;
        }
        value(self, Vec::new()).map(Some)
    }

    fn members(&mut self, names: Vec<Bytes>) -> anyhow::Result<Value> {
        if members::has_expiring_member(self.server, self.database, self.key, &names)? {
            self.skipped = Some(Skip::ExpiringMembers);
        }
        Ok(Value::Set(names))
    }

    fn fields(&mut self, words: &[Bytes]) -> anyhow::Result<Value> {
        let pairs = words.as_chunks().0;
        let names: Vec<Bytes> = pairs.iter().map(|[name, _]| name.clone()).collect();
        let times = members::field_expiries(self.server, self.database, self.key, &names)?;
        let fields = pairs.iter().zip(times).filter_map(|([name, value], expiry)| {
            Some(Field { name: name.clone(), value: value.clone(), expires_at: expiry? })
        });
        Ok(Value::Hash(fields.collect()))
    }

    /// Returns the last piece, with the counters and the groups. They are read first, and later entries are left out.
    fn stream(&mut self, from: StreamId) -> anyhow::Result<Option<Value>> {
        let Some(mut stream) = groups::read(self.server, self.database, self.key)? else { return Ok(None) };
        let consumers = stream.groups.iter().flat_map(|group| &group.consumers);
        let mut missing: BTreeSet<StreamId> =
            consumers.flat_map(|one| &one.pending).map(|one| one.id).filter(|id| *id >= from).collect();
        let (key, end, mut next) = (self.key, id_text(stream.last_id), Some(from));
        while let Some(start) = next {
            let range =
                |count: usize| command([&"XRANGE", key, &id_text(start), &end, &"COUNT", &count.to_string()]);
            let entries = self.page(range)?.map(Reply::items).unwrap_or_default().into_iter().map(entry);
            let entries = entries.collect::<Option<Vec<_>>>().context("an entry is damaged")?;
            next = entries.last().and_then(|(id, _)| groups::after(*id));
            for (id, _) in &entries {
                missing.remove(id);
            }
            if !entries.is_empty() {
                self.emit(Value::Stream(Stream::of_entries(entries)), false)?;
            }
        }
        // A copy in steps cannot store a pending entry that the stream no longer has.
        for consumer in stream.groups.iter_mut().flat_map(|group| &mut group.consumers) {
            consumer.pending.retain(|pending| !missing.contains(&pending.id));
        }
        Ok(Some(Value::Stream(stream)))
    }

    /// The reply for as many elements as fit. `None` if the key is gone, or has another type.
    fn page(&mut self, command: impl Fn(usize) -> Command) -> anyhow::Result<Option<Reply>> {
        loop {
            match self.server.try_ask(self.database, command(self.count))? {
                reply if reply == Reply::Nil || reply.is_error("WRONGTYPE") => return Ok(None),
                // A node refuses a reply that is too large.
                Reply::Error(_) if self.count > 1 => self.count = 1,
                reply @ Reply::Error(_) => bail!(reply.text()),
                reply => {
                    let fitting = self.count * PAGE_BYTES / bytes_in(&reply).max(1);
                    self.count = fitting.clamp(1, COUNT_MAX.min(4 * self.count));
                    return Ok(Some(reply));
                }
            }
        }
    }

    fn emit(&mut self, value: Value, is_last: bool) -> anyhow::Result<()> {
        if value.is_void() && !is_last {
            return Ok(());
        }
        let whole = Piece::whole(self.database, self.key.clone(), value, self.expires_at);
        (self.each)(Fetched::Record(Record::Piece(Piece {
            is_first: std::mem::take(&mut self.is_first),
            is_last,
            ..whole
        })))
    }
}

fn scores(words: &[Bytes]) -> anyhow::Result<Value> {
    let members =
        words.as_chunks().0.iter().map(|[member, score]| Some((member.clone(), double::parse(score)?)));
    members.collect::<Option<_>>().map(Value::SortedSet).context("a score is damaged")
}

fn entry(reply: Reply) -> Option<(StreamId, Vec<Bytes>)> {
    let [id, content] = reply.items().try_into().ok()?;
    Some((parse_id(&id.bytes())?, words(content)))
}

fn bytes_in(reply: &Reply) -> usize {
    match reply {
        Reply::Text(text) => text.len(),
        Reply::List(items) => items.iter().map(bytes_in).sum(),
        _ => 0,
    }
}
