//! `EXEC`: runs the queued commands on the usual path, and collects their requests into one transaction of the node.
//!
//! In a strong bucket, the commands on its keys run first, in one entry of their shard. The others, such as `PUBLISH`, run only after that
//! has succeeded. In a quorum bucket, only commands with one hash tag are collected. Any other queue runs as a pipeline.
//!
//! Invariant: the replies keep the order of the commands.

use std::mem::take;

use bytes::Bytes;
use slipring_formats::resp::{Command, decimal};
use slipring_model::{Error, ErrorKind, limits};
use slipring_node::{Internals, Transaction};

use super::pipeline::PendingReply;
use super::watch::Watched;
use super::{Session, View};
use crate::executor::transfer::CopyOptions;
use crate::reader::Parsed;
use crate::reply::error_text;
use crate::spec::flags::{MULTI_SHARD, READONLY, WRITE};
use crate::spec::{keys, requests};

/// The commands on all keys that the executor can run within a transaction.
const ON_ALL_KEYS: [&str; 5] = ["dbsize", "flushdb", "keys", "randomkey", "scan"];

/// One command of a transaction, after its commit.
pub(crate) enum Part {
    /// It has run.
    Reply(PendingReply),
    /// It must run now.
    Command(Parsed),
}

impl Session {
    /// Whether EXEC runs as one transaction of a strong bucket.
    pub(crate) fn is_transaction_strong(&self) -> bool {
        let watched = &self.transaction.watched;
        watched.has_failed || !watched.keys.is_empty() || self.rules.is_atomic
    }

    /// Runs the commands that form a transaction. Returns what is left to do. No earlier reply may be pending.
    pub(crate) async fn exec(&mut self, queued: Vec<Command>) -> Box<dyn Iterator<Item = Part> + Send> {
        let catalogue = self.server.catalogue;
        let parsed = queued.into_iter().map(|words| Parsed::new(catalogue, words));
        if self.is_transaction_strong() {
            return Box::new(self.exec_in_shard(parsed.collect()).await.into_iter());
        }
        // The budget has no room for a second copy of so long a queue.
        if parsed.len() > limits::TRANSACTION_REQUESTS_MAX {
            return Box::new(parsed.map(Part::Command));
        }
        let mut commands: Vec<Parsed> = parsed.collect();
        if !self.fits_one_slot(&commands) {
            return Box::new(commands.into_iter().map(Part::Command));
        }
        self.begin_collecting(commands.iter().any(uses_executor));
        let mut done = 0;
        while done < commands.len() {
            done += self.run(commands.split_at_mut(done).1).await.commands;
        }
        let transaction = self.end_collecting();
        match Internals::of(&self.node).traces().begin_request(None, || "exec".to_owned()) {
            None => transaction.run(),
            Some(span) => {
                span.within(async { transaction.run() }).await;
                self.pipeline.attach_span(span);
            }
        }
        Box::new(std::iter::empty())
    }

    fn begin_collecting(&mut self, needs_executor: bool) {
        self.transaction.uses_executor = needs_executor && self.rules.has_executor();
        self.transaction.collected = Some(self.node.transaction(self.bucket).with(self.choices.options));
    }

    fn end_collecting(&mut self) -> Transaction {
        self.transaction.uses_executor = false;
        self.transaction.reports_each_value = false;
        self.transaction.scripts = Default::default();
        self.transaction.collected.take().expect("only commands on keys run while a transaction is collected")
    }

    /// Whether a quorum bucket can run the commands together. A search runs alone, where the size of its key has no limit.
    fn fits_one_slot(&self, commands: &[Parsed]) -> bool {
        let fits = |command: &Parsed| {
            self.is_in_bucket(command)
                && !command.spec.is_all_or_none(&command.words)
                && keys(command.spec, &command.words).next().is_some()
                && !is_search(command)
        };
        let count =
            |Parsed { spec, words, .. }: &Parsed| spec.service.map_or(1, |_| requests(spec, words).len());
        commands.iter().all(|command| fits(command) || self.selects_same_database(command))
            && commands.iter().map(count).sum::<usize>() <= limits::TRANSACTION_REQUESTS_MAX
            && self.transaction.bytes() <= limits::TRANSACTION_BYTES_MAX
            && self
                .rules
                .grouping
                .group_of(commands.iter().flat_map(|command| keys(command.spec, &command.words)))
                .is_ok()
    }

    /// Commits a transaction of a strong bucket, and writes the start of the reply to EXEC.
    async fn exec_in_shard(&mut self, commands: Vec<Parsed>) -> Vec<Part> {
        let watched = take(&mut self.transaction.watched);
        let before = self.mark();
        let is_silent = self.choices.reply_mode.is_silent();
        let mut parts = Vec::with_capacity(commands.len());
        match self.select_steps(&commands, &watched) {
            Err(refusal) => self.writer.error(refusal),
            Ok(_) if watched.has_failed => self.writer.null_array(),
            Ok(are_steps) => match self.commit(commands, are_steps, watched, &mut parts).await {
                Ok(()) => self.writer.array(parts.len()),
                Err(error) => {
                    match error.kind {
                        ErrorKind::Conflict => self.writer.null_array(),
                        _ => self.writer.error(error_text(&error)),
                    }
                    for part in parts.drain(..) {
                        if let Part::Reply(reply) = part {
                            self.requeue(reply.discarded());
                        }
                    }
                }
            },
        }
        if is_silent {
            self.drop_reply(before);
        }
        parts
    }

    async fn commit(
        &mut self,
        commands: Vec<Parsed>,
        are_steps: Vec<bool>,
        watched: Watched,
        parts: &mut Vec<Part>,
    ) -> Result<(), Error> {
        let steps = commands.iter().zip(&are_steps).filter(|(_, is_step)| **is_step).map(|(step, _)| step);
        let needs_executor = steps.clone().any(uses_executor);
        let flushes = steps.clone().any(|step| step.spec.name == "flushdb");
        let spares_values = steps.clone().any(|step| step.spec.facts.uses_string_part)
            && steps.clone().all(is_same_in_executor);
        let needs_effects = steps.clone().any(|step| self.is_own_write(step.spec, &step.words))
            && steps.clone().all(|step| step.spec.is_of_strings());
        let prefers_executor = !needs_executor && (spares_values || needs_effects);
        self.begin_collecting(needs_executor || prefers_executor);
        self.transaction.reports_each_value = prefers_executor;
        for (mut command, is_step) in commands.into_iter().zip(are_steps) {
            if is_step {
                self.run(std::slice::from_mut(&mut command)).await;
                parts.extend(self.pipeline.withhold_last().map(Part::Reply));
            } else {
                self.transaction.scripts.note(command.spec, &command.words);
                parts.push(Part::Command(command));
            }
        }
        let mut transaction = self.end_collecting();
        for ((_, key), revision) in watched.keys {
            transaction.unless_changed(key, revision);
        }
        match Internals::of(&self.node).traces().begin_request(None, || "exec".to_owned()) {
            None => transaction.commit().await?,
            Some(span) => span.within(async { transaction.commit().await }).await?,
        }
        if flushes {
            self.server.tracking.announce_flush();
        }
        Ok(())
    }

    /// Tells for each command whether it is a step of the shard's transaction. Rejects a queue that could not be all or nothing.
    fn select_steps(&self, commands: &[Parsed], watched: &Watched) -> Result<Vec<bool>, String> {
        let abort = |why: &str| Err(format!("EXECABORT Transaction discarded because of: {why}"));
        if watched.keys.keys().any(|(bucket, _)| *bucket != self.bucket) {
            return abort("keys of another bucket are watched; send WATCH after SELECT");
        }
        let mut all_keys: Vec<&Bytes> = watched.keys.keys().map(|(_, key)| key).collect();
        let mut are_steps: Vec<bool> = commands.iter().map(|command| self.is_in_bucket(command)).collect();
        // A command on all keys that follows the last step runs after the commit, where no limit of a transaction applies.
        let end = are_steps.iter().rposition(|is_step| *is_step).map_or(0, |last| last + 1);
        for (command, is_step) in commands.iter().zip(&mut are_steps).take(end) {
            let spec = command.spec;
            let name = spec.name.as_str();
            if *is_step {
                all_keys.extend(keys(spec, &command.words));
            } else if ON_ALL_KEYS.contains(&name) && self.executor_sees_all_keys() {
                *is_step = true;
            } else if spec.facts.is_copy
                || spec.service.is_none() && spec.has(READONLY | WRITE)
                || name == "select" && !self.selects_same_database(command)
            {
                return abort(&format!(
                    "'{name}' runs after the transaction; send it after all commands with keys"
                ));
            }
        }
        self.rules.grouping.group_of(all_keys)?;
        Ok(are_steps)
    }

    /// Whether one request of the executor sees exactly the keys that the client sees.
    fn executor_sees_all_keys(&self) -> bool {
        self.rules.reaches_all_keys
            && self.view == View::Plain
            && self.choices.login.limited().is_none_or(|caller| caller.sees_all(self.bucket, b""))
    }

    /// Whether a command is a `SELECT` that changes nothing. StackExchange.Redis sends one after each command that it does not know.
    fn selects_same_database(&self, Parsed { spec, words, .. }: &Parsed) -> bool {
        spec.name == "select"
            && words.get(1).and_then(|word| decimal(word)) == Some(self.database.number().into())
    }

    fn is_in_bucket(&self, Parsed { spec, words, .. }: &Parsed) -> bool {
        if spec.facts.is_copy
            && let Some(options) = CopyOptions::with_database(words)
        {
            return options.stays_in(self.database.number());
        }
        spec.needs_executor()
            || spec.service.is_some_and(|service| {
                Internals::of(&self.node).bucket_instead(service, self.bucket).is_none()
            })
    }
}

/// Whether a step needs the executor. Then the string commands of its transaction go there too.
fn uses_executor(Parsed { spec, words, .. }: &Parsed) -> bool {
    spec.service.is_none() && spec.name != "select" || spec.is_of_any_kind() || spec.has_executor_form(words)
}

/// Whether the executor can run a step, and a watch sees no difference. It would sort the keys of an `MSET`.
fn is_same_in_executor(Parsed { spec, words, .. }: &Parsed) -> bool {
    let writes_several = spec.has(WRITE) && spec.has(MULTI_SHARD) && keys(spec, words).count() > 1;
    spec.is_of_strings() && !writes_several
}

fn is_search(Parsed { spec, words, .. }: &Parsed) -> bool {
    spec.service.is_some_and(|service| requests(spec, words).any(|arguments| service.is_search(arguments)))
}
