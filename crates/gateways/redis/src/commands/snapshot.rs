//! `SYNC` for `redis-cli --rdb`: all databases as an RDB file, from scans and `DUMP`. Clients go on meanwhile.
//!
//! Invariant: the closing mark follows only a complete file, so the client fails if a key is missing.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use futures::future::join_all;
use slipring_formats::rdb::FileWriter;
use slipring_formats::resp::Command;
use slipring_model::{BucketId, Cursor, Error, ErrorKind, limits};
use slipring_node::{CallOptions, Internals, Node, Region};

use super::row::{Row, row};
use super::{SYNTAX, functions, word};
use crate::executor;
use crate::executor::batch::{Batch, CallKind};
use crate::executor::local::values;
use crate::executor::message::{Step, Task};
use crate::executor::replies::Response;
use crate::reply::error_text;
use crate::session::Handler::Now;
use crate::session::replication::Snapshot;
use crate::session::{Session, View, login};
use crate::spec::flags::{ADMIN, ALLOW_BUSY, DIFFERS, MANAGES, NO_ASYNC_LOADING, NO_MULTI, NOSCRIPT};

pub(super) const ROWS: &[Row] = &[
    row(
        "replconf",
        "[(option value)...]",
        DIFFERS | MANAGES | ALLOW_BUSY,
        Now(configure),
        ("3.0.0", "Takes only the options of `redis-cli --rdb`."),
    ),
    row(
        "sync",
        "",
        DIFFERS | ADMIN | NOSCRIPT | NO_ASYNC_LOADING | NO_MULTI,
        Now(sync),
        ("1.0.0", "Sends an RDB file to `redis-cli --rdb`. A node feeds no replicas."),
    ),
];

const NO_REPLICAS: &str = "ERR a node feeds no replicas; join a cluster with `slipring start --join`, or get an RDB file with \
                           `slipring export` or with redis-cli 6.2 or later";
/// The keys that are read side by side. Each may be as large as a reply.
const PARALLEL_KEYS: usize = 4;
/// The bytes that are collected before they are sent. A failure within the first chunk can still be an error reply.
const CHUNK_BYTES: usize = 64 * 1024;

const IN_MEMORY: &str = "a vector takes every write";

fn configure(session: &mut Session, command: &Command) {
    if command.len().is_multiple_of(2) {
        return session.writer.error(SYNTAX);
    }
    let asked = &mut session.choices.replication;
    for at in (1..command.len()).step_by(2) {
        match (word(command, at).as_str(), word(command, at + 1).as_str()) {
            ("capa", capability) => asked.takes_marks |= capability == "eof",
            ("rdb-only", flag @ ("0" | "1")) => asked.wants_only_file = flag == "1",
            ("rdb-filter-only", "functions") => asked.wants_only_functions = true,
            _ => return session.writer.error(NO_REPLICAS),
        }
    }
    session.writer.ok();
}

fn sync(session: &mut Session, _command: &Command) {
    let asked = &mut session.choices.replication;
    if !asked.takes_marks || !asked.wants_only_file {
        return session.writer.error(NO_REPLICAS);
    }
    if session.view != View::Plain {
        return session.writer.error("ERR use the plain Redis port of any node: its RDB file has all keys");
    }
    let layout = session.node.layout();
    let of_keys = layout.visible_buckets().filter(|(id, entry)| {
        entry.policy.service == "kv" && !Internals::of(&session.node).is_application_bucket(**id)
    });
    asked.snapshot = Some(Box::new(Snapshot {
        file: FileWriter::new(Vec::new(), io::empty()),
        mark: format!("{:040x}", fastrand::u128(..)),
        has_begun: false,
        buckets: of_keys.map(|(id, _)| (*id, layout.databases().number_of(*id))).collect(),
        cursor: Some(Cursor::START),
        keys: Vec::new(),
    }));
    session.is_closing = true;
}

impl Snapshot {
    /// Adds the next chunk to the replies. Returns itself if more follows.
    pub(crate) async fn step(mut self: Box<Self>, session: &mut Session) -> Option<Box<Self>> {
        let filled = self.fill(session).await;
        session.count_values(0);
        if let Err(error) = filled {
            tracing::warn!(error, "an RDB file for a client is incomplete");
            if !self.has_begun {
                session.writer.error(error);
            }
            return None;
        }
        let out = &mut session.writer.out;
        if !std::mem::replace(&mut self.has_begun, true) {
            out.extend_from_slice(format!("$EOF:{}\r\n", self.mark).as_bytes());
        }
        if self.buckets.is_empty() {
            out.extend(self.file.finish().expect(IN_MEMORY));
            out.extend_from_slice(self.mark.as_bytes());
            return None;
        }
        out.extend(std::mem::take(self.file.output()));
        Some(self)
    }

    async fn fill(&mut self, session: &mut Session) -> Result<(), String> {
        login::renew(session);
        let caller = session.choices.login.caller();
        if !caller.is_some_and(|caller| self.buckets.iter().all(|(bucket, _)| caller.reads_all(*bucket))) {
            return Err("NOPERM this user may not read all keys; `slipring export` writes those that it may"
                .to_owned());
        }
        if !self.has_begun {
            self.add_libraries(session).await?;
        }
        if session.choices.replication.wants_only_functions {
            self.buckets.clear();
        }
        while self.file.output().len() < CHUNK_BYTES
            && let Some(&(bucket, database)) = self.buckets.front()
        {
            self.advance(&session.node, bucket, database).await.map_err(|error| {
                format!("{} (database {database}; try `slipring export`)", error_text(&error))
            })?;
            if !session.count_values(self.file.output().capacity()) {
                return Err(error_text(&session.no_room(false)));
            }
            session.time_slice.step().await;
        }
        Ok(())
    }

    /// Redis has one set of libraries, and a bucket besides the reserved databases has its own.
    async fn add_libraries(&mut self, session: &Session) -> Result<(), String> {
        let mut codes = BTreeMap::new();
        for (bucket, _) in &self.buckets {
            if session.node.shard_count(*bucket).is_none() {
                continue;
            }
            for library in functions::visible(session, *bucket).await? {
                match codes.insert(library.name.clone(), library.code.clone()) {
                    None => self.file.library(&library.code).expect(IN_MEMORY),
                    Some(other) if other == library.code => {}
                    Some(_) => {
                        return Err("ERR two databases differ in a library; use `slipring export` for each"
                            .to_owned());
                    }
                }
            }
        }
        Ok(())
    }

    /// Writes a few keys, or gets the next page, or ends the bucket.
    async fn advance(&mut self, node: &Node, bucket: BucketId, database: u32) -> Result<(), Error> {
        if !self.keys.is_empty() {
            let keys = self.keys.split_off(self.keys.len().saturating_sub(PARALLEL_KEYS));
            let dumps = join_all(keys.iter().map(|key| dump(node, bucket, key))).await;
            for (key, dumped) in keys.iter().zip(dumps) {
                if let Some((payload, expires_at)) = dumped? {
                    self.file
                        .dumped(database, key, expires_at, &payload)
                        .map_err(|error| Error::unavailable(error.to_string()))?;
                }
            }
        } else if let Some(cursor) = self.cursor {
            let page = Internals::of(node)
                .scan_quorum(bucket, &Region::whole(), cursor, limits::PAGE_RECORDS_MAX)
                .await?;
            self.cursor = Some(page.cursor).filter(|next| !next.is_start());
            self.keys = page.keys;
        } else {
            self.buckets.pop_front();
            self.cursor = Some(Cursor::START);
        }
        Ok(())
    }
}

/// The payload of a key, and its expiry. `None` if the key is gone.
async fn dump(node: &Node, bucket: BucketId, key: &Bytes) -> Result<Option<(Bytes, Option<u64>)>, Error> {
    Internals::of(node).check_collections(bucket).map_err(|problem| {
        Error::new(ErrorKind::Invalid, format!("the bucket cannot be dumped, because {problem}"))
    })?;
    // One transaction reads both, or the file could pair the value of one write with the expiry of another.
    let batch = Batch::of(CallKind::of(Task::Transfer(Step::Read), true), std::slice::from_ref(key));
    let response =
        Response::only(executor::call(node, bucket, key.clone(), batch, CallOptions::default()).await)?;
    let mut values = values(&response.reply).map_err(|text| Error::new(ErrorKind::Invalid, text))?;
    Ok(values.pop().flatten().map(|payload| (payload, response.lookups.expires_at)))
}
