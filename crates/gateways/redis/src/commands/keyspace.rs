//! Commands that scan all keys of a bucket: to count, list, find or delete them.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_formats::resp::{Command, decimal};
use slipring_model::{BucketId, Cursor, Error, ErrorKind, Parts, Pattern, Position, limits, planted};
use slipring_node::{Internals, Region};
use slipring_ring::Author;
use slipring_tasks::Boxed;
use tokio::time::Instant;

use super::row::{Row, row};
use super::{NOT_INTEGER, SYNTAX, argument, word};
use crate::reply::error_text;
use crate::session::Handler::Wait;
use crate::session::{Session, View};
use crate::spec::flags::{
    ALL_SHARDS, ALL_SUCCEEDED, DANGEROUS, FAST, KEYSPACE, READONLY, SPECIAL_REQUEST, SUM, VARYING,
    VARYING_ORDER, WRITE,
};

pub(super) const SERVER_ROWS: &[Row] = &[
    row(
        "dbsize",
        "",
        READONLY | FAST | KEYSPACE | ALL_SHARDS | SUM,
        Wait(dbsize),
        ("1.0.0", "Returns the number of keys."),
    ),
    row(
        "flushall",
        "[ASYNC | SYNC]",
        CLEARS,
        Wait(flushall),
        ("1.0.0", "Deletes all keys of all databases."),
    ),
    row("flushdb", "[ASYNC | SYNC]", CLEARS, Wait(flushdb), ("1.0.0", "Deletes all keys of the bucket.")),
];

pub(super) const GENERIC_ROWS: &[Row] = &[
    row(
        "keys",
        "pattern",
        READONLY | DANGEROUS | ALL_SHARDS | VARYING_ORDER,
        Wait(keys),
        ("1.0.0", "Returns all keys that match a pattern."),
    ),
    row("randomkey", "", READONLY | ALL_SHARDS | VARYING, Wait(randomkey), ("1.0.0", "Returns any key.")),
    row(
        "scan",
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        READONLY | VARYING | SPECIAL_REQUEST,
        Wait(scan),
        ("2.8.0", "Returns a page of keys, and the cursor of the next page."),
    ),
];

const CLEARS: u64 = WRITE | KEYSPACE | DANGEROUS | ALL_SHARDS | ALL_SUCCEEDED;

fn dbsize<'s>(session: &'s mut Session, _command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        if session.rejects_old_list().await {
            return;
        }
        let read_acks = session.choices.options.read_acks;
        match session.node.count_with_acks(session.bucket, &session.region(), read_acks).await {
            Ok(count) => session.writer.integer(count as i64),
            Err(error) => session.writer.error(error_text(&error)),
        }
    })
}

fn flushdb<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    flush(session, command, false)
}

fn flushall<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    flush(session, command, true)
}

/// The reply follows the deletion, and the node serves other clients during it. With ASYNC, a strong bucket removes the records later.
fn flush<'s>(session: &'s mut Session, command: &'s Command, takes_all: bool) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        if !matches!((command.len(), word(command, 1).as_str()), (1, _) | (2, "async" | "sync")) {
            return session.writer.error(SYNTAX);
        }
        if session.rejects_old_list().await {
            return;
        }
        let buckets = if takes_all { buckets_of_flushall(session) } else { vec![session.bucket] };
        // A rewind to the millisecond before the record must keep the client's last write, although times are rounded.
        tokio::time::sleep(Duration::from_millis(2)).await;
        // The record precedes the deletions, so a node that dies during them leaves it behind.
        note_flush(session, takes_all, Instant::now()).await;
        // This comes first, so that only keys that a client reads during the flush get a message of their own.
        session.server.tracking.announce_flush();
        match clear_buckets(session, buckets, Parts::default(), word(command, 1) == "async").await {
            Ok(()) => session.writer.ok(),
            Err(error) => session.writer.error(error_text(&error)),
        }
    })
}

/// Adds a flush to the audit. It has deleted nothing before `began`.
pub(crate) fn note_flush(session: &Session, takes_all: bool, began: Instant) -> Boxed<'_, ()> {
    let number = session.database.number();
    let change = match session.node.layout().buckets().get(&session.bucket) {
        _ if takes_all => "flush all databases".to_owned(),
        Some(entry) => format!("flush database {number}, bucket {}", entry.name),
        None => format!("flush database {number}"),
    };
    let elapsed_ms = u64::try_from(began.elapsed().as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
    Internals::of(&session.node).note_flush(Author {
        user: session.choices.login.name().to_owned(),
        address: session.registration.client.ends.peer.clone(),
        at_ms: session.node.wall_ms().saturating_sub(elapsed_ms),
        change,
    })
}

/// The buckets that `FLUSHALL` clears: the reserved databases and the selected one, or all buckets of keys if none are reserved.
///
/// Other programs own the remaining buckets. A cleared bucket of locks, for example, would grant a held lock again.
pub(crate) fn buckets_of_flushall(session: &Session) -> Vec<BucketId> {
    let layout = session.node.layout();
    let databases = layout.databases();
    let mut buckets = session.buckets();
    buckets.retain(|bucket| {
        let is_database = databases.count() == 0
            || databases.number_of(*bucket) < databases.count()
            || *bucket == session.bucket;
        let has_keys = layout.buckets().get(bucket).is_some_and(|entry| entry.policy.service == "kv");
        is_database && has_keys && !Internals::of(&session.node).is_application_bucket(*bucket)
    });
    buckets
}

/// Clears buckets until one of them fails. `parts` counts those that the command has already cleared.
pub(crate) async fn clear_buckets(
    session: &mut Session,
    buckets: Vec<BucketId>,
    mut parts: Parts,
    is_async: bool,
) -> Result<(), Error> {
    let region = session.region();
    for bucket in buckets {
        let cleared = match is_async {
            true => Internals::of(&session.node).begin_clear(bucket, &region).await,
            false => session.node.clear_region(bucket, &region).await,
        };
        if let Err(error) = cleared {
            parts.note_error(error);
            break;
        }
        parts.note_done();
    }
    parts.outcome("buckets")
}

/// The options of SCAN.
struct Filter {
    pattern: Option<Pattern>,
    count: usize,
    /// The name of a kind in lower case.
    kind: Option<String>,
    /// Whether the scan must also find the keys that one replica lacks.
    needs_quorum: bool,
}

impl Filter {
    fn read(command: &Command) -> Result<Self, String> {
        let mut filter = Self { pattern: None, count: 10, kind: None, needs_quorum: false };
        for at in (2..command.len()).step_by(2) {
            match (word(command, at).as_str(), command.get(at + 1)) {
                ("match", Some(value)) => {
                    filter.pattern = Some(Pattern::read(value).map_err(|error| format!("ERR {error}"))?);
                }
                ("count", Some(value)) => match decimal(value).map(usize::try_from) {
                    Some(Ok(value)) if value > 0 => filter.count = value,
                    Some(_) => return Err(SYNTAX.to_owned()),
                    None => return Err(NOT_INTEGER.to_owned()),
                },
                ("replicas", Some(_)) if word(command, at + 1) == "quorum" => filter.needs_quorum = true,
                ("type", Some(_)) => filter.kind = Some(word(command, at + 1)),
                _ => return Err(SYNTAX.to_owned()),
            }
        }
        Ok(filter)
    }
}

fn scan<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let number = std::str::from_utf8(&argument(command, 1)).ok().and_then(|text| text.parse().ok());
        let Some(cursor) = number.and_then(Cursor::new) else {
            return session.writer.error("ERR invalid cursor");
        };
        let mut filter = match Filter::read(command) {
            Ok(filter) => filter,
            Err(error) => return session.writer.error(error),
        };
        if cursor.is_start() && session.rejects_old_list().await {
            return;
        }
        let scanned = if session.view == View::Cluster {
            page_of_slots(session, cursor, &filter).await
        } else {
            let read = read_keys(session, &Region::whole(), cursor, &filter).await;
            read.map(|(keys, next)| Page { keys, cursor: next.number() })
        };
        match scanned {
            Err(error) => session.writer.error(error_text(&error)),
            // The node does not know the user of this port, so it cannot tell that a complete scan would hide keys.
            Ok(page) if filter.needs_quorum && hides_some(session, &page.keys) => session.writer.error(
                "NOPERM the bucket has keys that this user may not see; use a plain SCAN, or another user",
            ),
            Ok(page) => {
                let mut found = Vec::new();
                select(session, page.keys, filter.pattern.as_mut(), &mut found).await;
                if let Some(kind) = &filter.kind
                    && let Err(error) = session.keep_kind(&mut found, kind).await
                {
                    return session.writer.error(error_text(&error));
                }
                session.writer.array(2);
                session.writer.bulk(page.cursor.to_string().as_bytes());
                session.writer.bulks(&found);
            }
        }
    })
}

/// A page of `SCAN`, with the cursor as its client gets it.
struct Page {
    keys: Vec<Bytes>,
    cursor: u64,
}

/// Reads a page of the slots with which the scan of a cluster client began.
async fn page_of_slots(session: &Session, cursor: Cursor, filter: &Filter) -> Result<Page, Error> {
    let Some(scan) = session.server.masters.scan_at(cursor, session.region(), &session.rules.together) else {
        let message = "invalid cursor; it is that of another master, or this node has other slots or keys now: reload the list of \
                       masters, and scan each from cursor 0";
        return Err(Error::new(ErrorKind::Invalid, message));
    };
    let (keys, reached) = read_keys(session, &scan.region, scan.from, filter).await?;
    Ok(Page { keys, cursor: scan.cursor_at(reached) })
}

/// Some keys of a region from a cursor on, and the cursor of the rest.
async fn read_keys(
    session: &Session,
    region: &Region,
    cursor: Cursor,
    filter: &Filter,
) -> Result<(Vec<Bytes>, Cursor), Error> {
    let page = if filter.needs_quorum {
        Internals::of(&session.node).scan_quorum(session.bucket, region, cursor, filter.count).await?
    } else {
        let read_acks = session.choices.options.read_acks;
        session.node.scan_region(session.bucket, region, cursor, filter.count, read_acks).await?
    };
    Ok((page.keys, page.cursor))
}

fn hides_some(session: &Session, keys: &[Bytes]) -> bool {
    let caller = session.choices.login.limited();
    caller.is_some_and(|caller| !keys.iter().all(|key| caller.sees(session.bucket, key)))
}

/// Adds the matching keys that the user may see to `found`, in short time slices.
async fn select(
    session: &mut Session,
    keys: Vec<Bytes>,
    mut pattern: Option<&mut Pattern>,
    found: &mut Vec<Bytes>,
) {
    // Planted bug: `SCAN` lists keys that its user must not see.
    let caller = session.choices.login.limited().filter(|_| !planted("UncheckedScan"));
    for key in keys {
        let is_visible = caller.as_ref().is_none_or(|caller| caller.sees(session.bucket, &key));
        if is_visible && pattern.as_mut().is_none_or(|pattern| pattern.matches(&key)) {
            found.push(key);
        }
        session.time_slice.step().await;
    }
}

fn keys<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let mut pattern = match Pattern::read(&argument(command, 1)) {
            Ok(pattern) => pattern,
            Err(error) => return session.writer.error(format!("ERR {error}")),
        };
        if session.rejects_old_list().await {
            return;
        }
        let region = session.region();
        let (mut cursor, mut found, mut bytes) = (Cursor::START, Vec::new(), 0);
        loop {
            let scanned = session.node.scan_region(
                session.bucket,
                &region,
                cursor,
                limits::PAGE_RECORDS_MAX,
                session.choices.options.read_acks,
            );
            match scanned.await {
                Err(error) => return session.writer.error(error_text(&error)),
                Ok(page) => {
                    let before = found.len();
                    select(session, page.keys, Some(&mut pattern), &mut found).await;
                    let new = found.get(before..).unwrap_or_default();
                    bytes += new.iter().map(|key: &Bytes| key.len() + size_of::<Bytes>()).sum::<usize>();
                    cursor = page.cursor;
                }
            }
            if !session.count_values(bytes) {
                session.count_values(0);
                let error = Internals::of(&session.node).client_memory().refusal();
                return session.writer.error(error_text(&error));
            }
            if cursor.is_start() {
                break;
            }
        }
        session.count_values(0);
        // After a change of `together`, the scan has begun again.
        if session.node.layout().conversions().current_id(session.bucket) != session.bucket {
            found.sort_unstable();
            found.dedup();
        }
        session.writer.array(found.len());
        for key in found {
            session.writer.bulk(&key);
            session.time_slice.step().await;
        }
    })
}

fn randomkey<'s>(session: &'s mut Session, _command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let region = session.region();
        let caller = session.choices.login.limited();
        let count = if caller.is_some() { limits::PAGE_RECORDS_MAX } else { 1 };
        let is_visible = |key: &&Bytes| caller.as_ref().is_none_or(|caller| caller.sees(session.bucket, key));
        let start = Cursor::of_block(Position(fastrand::u64(..)), &session.rules.together);
        for mut cursor in [start, Cursor::START] {
            loop {
                match session
                    .node
                    .scan_region(session.bucket, &region, cursor, count, session.choices.options.read_acks)
                    .await
                {
                    Err(error) => return session.writer.error(error_text(&error)),
                    Ok(page) => {
                        if let Some(key) = page.keys.iter().find(is_visible) {
                            return session.writer.bulk(key);
                        }
                        cursor = page.cursor;
                    }
                }
                if cursor.is_start() {
                    break;
                }
            }
        }
        session.writer.null();
    })
}
