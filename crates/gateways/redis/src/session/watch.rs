//! `WATCH`: the keys that must not change before `EXEC`, with the revisions of their shard.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_formats::resp::Command;
use slipring_model::{BucketId, Error, ErrorKind, limits};
use slipring_tasks::try_join_all;

use super::Session;
use super::transaction::QUEUE_BYTES_MAX;
use crate::reply::error_text;

/// The bytes that count for a watched key besides its own.
const WATCHED_BYTES: usize = 96;
/// The number of keys whose revisions WATCH asks for at once.
const KEYS_AT_ONCE: usize = 256;

/// The keys of WATCH.
#[derive(Default)]
pub(super) struct Watched {
    /// Each key with the revision of its shard.
    pub(super) keys: BTreeMap<(BucketId, Bytes), u64>,
    pub(super) bytes: usize,
    /// Whether a WATCH has failed. A client may not look at its reply, so the next EXEC fails too.
    pub(super) has_failed: bool,
}

/// Runs WATCH.
pub(crate) async fn watch(session: &mut Session, command: &Command) {
    if !session.rules.is_atomic || session.transaction.is_open() {
        let refusal = session.transaction.refuse_watch();
        return session.writer.error(refusal);
    }
    let result = note_revisions(session, command).await;
    session.transaction.watched.has_failed |= result.is_err();
    match result {
        Ok(()) => session.writer.ok(),
        Err(error) => session.writer.error(error_text(&error)),
    }
}

/// Asks once for each key, because the removal of a key that has expired before WATCH must not count as a change.
async fn note_revisions(session: &mut Session, command: &Command) -> Result<(), Error> {
    let too_large =
        || Error::new(ErrorKind::Invalid, "the watched keys are too long or too many; send UNWATCH");
    for keys in command.get(1..).unwrap_or_default().chunks(KEYS_AT_ONCE) {
        if keys.iter().any(|key| key.len() > limits::KEY_BYTES_MAX) {
            return Err(too_large());
        }
        let questions: Vec<_> = keys.iter().map(|key| session.node.revision(session.bucket, key)).collect();
        let revisions = try_join_all(questions).await?;
        let watched = &mut session.transaction.watched;
        for (key, revision) in keys.iter().zip(revisions) {
            if watched.bytes > QUEUE_BYTES_MAX {
                return Err(too_large());
            }
            watched.keys.entry((session.bucket, Bytes::copy_from_slice(key))).or_insert_with(|| {
                watched.bytes += key.len() + WATCHED_BYTES;
                revision
            });
        }
    }
    Ok(())
}
