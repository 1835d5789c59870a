//! Transactions in a strong bucket: WATCH, and an EXEC that runs all its commands or none.
//!
//! The commands of services run first, in one entry of their shard. The others, such as PUBLISH, run only after that has succeeded.
//! The replies keep the order of the commands.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::try_join_all;
use slipring_model::{BucketId, Error, ErrorKind, Position, Slot, limits};
use slipring_resp::Command;

use super::transaction::QUEUE_BYTES_MAX;
use super::waiting::{Content, Withheld};
use super::{Handler, Session};
use crate::commands::{self, Found};
use crate::reply::error_text;
use crate::spec::flags::{READONLY, WRITE};
use crate::spec::{keys, requests};

/// The bytes that count for a watched key besides its own.
const WATCHED_BYTES: usize = 96;
/// WATCH asks for the revisions of so many keys at once.
const KEYS_AT_ONCE: usize = 256;

const CROSS_SHARD: &str = "CROSSSLOT Keys in request don't hash to the same shard; nothing was done: give them the same hash \
                           tag, or use a bucket with one shard";

/// The keys of WATCH.
#[derive(Default)]
pub(super) struct Watched {
    /// Each key with the revision of its shard.
    keys: BTreeMap<(BucketId, Bytes), u64>,
    pub(super) bytes: usize,
    /// Whether a WATCH has failed. A client may not look at its reply, so the next EXEC fails too.
    has_failed: bool,
}

/// One command of a transaction that has succeeded.
pub(crate) enum Part {
    /// It has run.
    Replies(Withheld),
    /// It must run now.
    Command(Command),
}

/// Runs WATCH.
pub(crate) async fn watch(session: &mut Session, command: &Command) {
    let result = match session.node.shard_count(session.bucket) {
        Some(_) if !session.transaction.is_open() => note_revisions(session, command).await,
        _ => {
            let refusal = session.transaction.refuse_watch();
            return session.in_order(|session| session.writer.error(refusal));
        }
    };
    session.transaction.watched.has_failed |= result.is_err();
    session.in_order(|session| match result {
        Ok(()) => session.writer.ok(),
        Err(error) => session.writer.error(error_text(&error)),
    });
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

impl Session {
    /// Whether EXEC runs as one transaction of a strong bucket.
    pub(crate) fn is_transaction_strong(&self) -> bool {
        let watched = &self.transaction.watched;
        watched.has_failed || !watched.keys.is_empty() || self.node.shard_count(self.bucket).is_some()
    }

    /// The error if one request cannot have all these keys. In a strong bucket, they need one shard.
    pub(super) fn check_together<'k>(
        &self,
        bucket: BucketId,
        keys: impl IntoIterator<Item = &'k Bytes>,
    ) -> Result<(), &'static str> {
        let shards = self.node.shard_count(bucket);
        let place = |slot: Slot| shards.map_or(slot.0, |shards| Position::shard(slot.start(), shards).into());
        let mut places = keys.into_iter().map(|key| place(Slot::of(key)));
        let first = places.next();
        match shards {
            _ if shards == Some(1) || places.all(|place| Some(place) == first) => Ok(()),
            Some(_) => Err(CROSS_SHARD),
            None => Err("CROSSSLOT Keys in request don't hash to the same slot"),
        }
    }

    /// Runs the commands of services in EXEC, and writes the begin of its reply. Returns the rest, which is empty after a failure.
    /// No earlier reply may be pending.
    pub(crate) async fn commit(&mut self, commands: Vec<Command>) -> Vec<Part> {
        let (watched, before) = (std::mem::take(&mut self.transaction.watched), self.mark());
        let is_silent = self.choices.reply_mode.is_silent();
        let checked = self.check_strong(&commands, &watched);
        let (mut parts, mut outcome) = (Vec::new(), Err(Error::new(ErrorKind::Conflict, "WATCH has failed")));
        if checked.is_ok() && !watched.has_failed {
            (parts, outcome) = self.run_strong(commands, watched).await;
        }
        match (checked, &outcome) {
            (Err(refusal), _) => self.writer.error(refusal),
            (_, Ok(())) => self.writer.array(parts.len()),
            (_, Err(error)) if error.kind == ErrorKind::Conflict => self.writer.null_array(),
            (_, Err(error)) => self.writer.error(error_text(error)),
        }
        if is_silent {
            self.hide(before);
        }
        if outcome.is_err() {
            // The replies are settled without a trace, so that their memory is released.
            parts.drain(..).for_each(|part| drop(self.queue_part(part)));
            self.waiting.hide_from(0);
        }
        parts
    }

    /// Queues the replies of a command that has run. Returns a command that has not.
    pub(crate) fn queue_part(&mut self, part: Part) -> Option<Command> {
        match part {
            Part::Replies(replies) => self.waiting.release(replies),
            Part::Command(command) => return Some(command),
        }
        None
    }

    async fn run_strong(
        &mut self,
        commands: Vec<Command>,
        watched: Watched,
    ) -> (Vec<Part>, Result<(), Error>) {
        let mut transaction = self.node.transaction(self.bucket).with(self.choices.options);
        watched.keys.into_iter().for_each(|((_, key), revision)| transaction.unless_changed(key, revision));
        self.transaction.together = Some(transaction);
        self.transaction.uses_executor = self.needs_executor(&commands);
        // Behind this entry, even a reply that is ready goes to the queue.
        self.waiting.push(Content::Written(Vec::new()));
        let mut parts = Vec::with_capacity(commands.len());
        for mut command in commands {
            let found = commands::find(self.server.catalogue, &command);
            parts.push(match self.is_in_bucket(found) {
                true => {
                    self.run(found, &mut command).await;
                    Part::Replies(self.waiting.withhold(1))
                }
                false => Part::Command(command),
            });
        }
        drop(self.waiting.withhold(0));
        self.transaction.uses_executor = false;
        let Some(transaction) = self.transaction.together.take() else {
            return (parts, Err(self.no_room(false)));
        };
        let outcome = match self.node.traces().begin_request(None, || "exec".to_owned()) {
            None => transaction.commit().await,
            Some(span) => span.within(async { transaction.commit().await }).await,
        };
        (parts, outcome)
    }

    fn is_in_bucket(&self, found: Found) -> bool {
        found.spec.needs_executor()
            || matches!(found.handler, Handler::Service(service) if self.node.bucket_instead(service, self.bucket).is_none())
    }

    /// Refuses a transaction that could not be all or nothing.
    fn check_strong(&self, commands: &[Command], watched: &Watched) -> Result<(), String> {
        let abort = |why: String| Err(format!("EXECABORT Transaction discarded because of: {why}"));
        if watched.keys.keys().any(|(bucket, _)| *bucket != self.bucket) {
            return abort("keys of another bucket are watched; send WATCH after SELECT".to_owned());
        }
        let (mut all_keys, mut outsider): (Vec<&Bytes>, _) =
            (watched.keys.keys().map(|(_, key)| key).collect(), None);
        for command in commands {
            let found @ Found { spec, handler, .. } = commands::find(self.server.catalogue, command);
            match handler {
                _ if self.is_in_bucket(found) => {
                    if let Some(name) = outsider {
                        return abort(format!(
                            "'{name}' runs after the transaction; send it after all commands with keys"
                        ));
                    }
                    if spec.service.is_some_and(|service| {
                        requests(spec, command).any(|arguments| service.is_search(arguments))
                    }) {
                        return abort(format!("'{}' searches a key; send it outside of MULTI", spec.name));
                    }
                    all_keys.extend(keys(spec, command));
                }
                Handler::Service(_) => {}
                _ if spec.has(READONLY | WRITE) || ["select", "reset"].contains(&spec.name.as_str()) => {
                    outsider = Some(&spec.name)
                }
                _ => {}
            }
        }
        self.check_together(self.bucket, all_keys).map_err(str::to_owned)
    }
}
