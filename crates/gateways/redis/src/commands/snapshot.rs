//! `SYNC` for `redis-cli --rdb`: all databases as an RDB file. Clients go on meanwhile.
//!
//! Invariant: the closing mark follows only a complete file, so the client fails if a key is missing.

mod file;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use slipring_formats::resp::Command;
use slipring_node::Internals;
use tokio::time::timeout;

use super::row::{Row, row};
use super::{SYNTAX, functions, word};
use crate::session::Handler::Now;
use crate::session::replication::{FilePart, Snapshot};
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
/// Until the file begins, the client gets an empty line at this interval, as from Redis.
const HEARTBEAT: Duration = Duration::from_secs(1);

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
        mark: format!("{:040x}", fastrand::u128(..)),
        has_begun: false,
        buckets: of_keys.map(|(id, _)| (*id, layout.databases().number_of(*id))).collect(),
        parts: None,
    }));
    session.is_closing = true;
}

impl Snapshot {
    /// Adds the next part to the replies. Returns itself if more follows.
    pub(crate) async fn step(mut self: Box<Self>, session: &mut Session) -> Option<Box<Self>> {
        let part = self.next_part(session).await.unwrap_or_else(|error| Some(FilePart::Failure(error)));
        let out = &mut session.writer.out;
        match part {
            None if self.has_begun => {}
            None => out.push(b'\n'),
            Some(FilePart::Bytes(bytes)) => {
                if !std::mem::replace(&mut self.has_begun, true) {
                    out.extend_from_slice(format!("$EOF:{}\r\n", self.mark).as_bytes());
                }
                out.extend(bytes);
            }
            Some(FilePart::End) => {
                out.extend_from_slice(self.mark.as_bytes());
                return None;
            }
            Some(FilePart::Failure(error)) => {
                tracing::warn!(error, "an RDB file for a client is incomplete");
                if !self.has_begun {
                    session.writer.error(error);
                }
                return None;
            }
        }
        Some(self)
    }

    /// `None` if no part is ready yet.
    async fn next_part(&mut self, session: &mut Session) -> Result<Option<FilePart>, String> {
        login::renew(session);
        let caller = session.choices.login.caller();
        if !caller.is_some_and(|caller| self.buckets.iter().all(|(bucket, _)| caller.reads_all(*bucket))) {
            return Err("NOPERM this user may not read all keys; `slipring export` writes those that it may"
                .to_owned());
        }
        let parts = match self.parts.take() {
            Some(parts) => parts,
            None => {
                let Ok(turn) = timeout(HEARTBEAT, file::turn()).await else { return Ok(None) };
                let libraries = self.libraries(session).await?;
                let wants_keys = !session.choices.replication.wants_only_functions;
                let buckets = if wants_keys { self.buckets.clone() } else { Vec::new() };
                file::begin(turn, session.node.clone(), libraries, buckets)?
            }
        };
        let Ok(part) = timeout(HEARTBEAT, self.parts.insert(parts).recv()).await else { return Ok(None) };
        part.map(Some).ok_or_else(|| "ERR the snapshot has failed; please report this bug".to_owned())
    }

    /// Redis has one set of libraries, and a bucket besides the reserved databases has its own.
    async fn libraries(&self, session: &Session) -> Result<Vec<Bytes>, String> {
        let mut codes = BTreeMap::new();
        for (bucket, _) in &self.buckets {
            if session.node.shard_count(*bucket).is_none() {
                continue;
            }
            for library in functions::visible(session, *bucket).await? {
                if codes
                    .insert(library.name.clone(), library.code.clone())
                    .is_some_and(|other| other != library.code)
                {
                    return Err(
                        "ERR two databases differ in a library; use `slipring export` for each".to_owned()
                    );
                }
            }
        }
        Ok(codes.into_values().collect())
    }
}
