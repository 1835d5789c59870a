//! `EXEC`: runs the queued commands on the usual path, and collects their requests into one transaction of the node.
//!
//! In a strong bucket, the commands on its keys run first, as one transaction. The others, such as `PUBLISH`, run only after that
//! has succeeded. In a quorum bucket, only commands with one hash tag are collected. Any other queue runs as a pipeline.
//!
//! A usual transaction of a strong bucket joins the pipeline, so the connection goes on before its commit.
//!
//! Invariant: the replies keep the order of the commands.

use std::mem::take;

use bytes::Bytes;
use slipring_formats::resp::decimal;
use slipring_model::{Error, ErrorKind, limits};
use slipring_node::{Internals, Transaction, commit_in_batch};
use tokio::time::Instant;

use super::pipeline::{PendingReply, Source};
use super::spread::Spread;
use super::watch::Watched;
use super::{Session, View};
use crate::commands::keyspace::note_flush;
use crate::executor::transfer::CopyOptions;
use crate::reader::Parsed;
use crate::reply::error_text;
use crate::spec::flags::{PUBLISHES, READONLY, WRITE};
use crate::spec::{CommandGroup, ON_ALL_KEYS, keys, requests};

/// A transaction with more bytes would not share a proposal with others anyway.
const PIPELINED_BYTES_MAX: usize = 256 * 1024;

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

    /// Whether EXEC may start while earlier replies are pending.
    pub(super) fn queue_joins_pipeline(&self) -> bool {
        let queued = self.transaction.commands();
        !queued.is_empty()
            && self.transaction.bytes() <= PIPELINED_BYTES_MAX
            && self.joins_pipeline(queued)
            && !Internals::of(&self.node).is_load_high()
            // Their reports about a transaction end with its last reply.
            && self.server.monitors.is_empty()
            && !Internals::of(&self.node).traces().is_open()
    }

    /// Whether all commands start at once, and keep their order with earlier and later requests of the connection.
    fn joins_pipeline(&self, commands: &[Parsed]) -> bool {
        let fits = |command: &Parsed| {
            let spec = command.spec;
            let destination = self.destination(spec);
            let is_step = spec.facts.is_pipelined && self.is_in_bucket(command) && destination.is_ordered;
            // A script may have to be fetched from another node first.
            spec.has(PUBLISHES)
                || is_step
                    && spec.group != CommandGroup::Scripting
                    && self.pipeline.in_flight.may_add(destination)
        };
        let watched = &self.transaction.watched;
        self.rules.is_atomic
            && self.pushes.tracking.is_none()
            && !watched.has_failed
            && commands.iter().all(fits)
            && commands.iter().any(|command| !command.spec.has(PUBLISHES))
            && self.select_steps(commands, watched).is_ok()
            && self.spread_after(commands).is_some()
    }

    /// The spread of the pipeline with a transaction. `None` if that spans shards, or cannot follow the pending requests.
    fn spread_after(&self, commands: &[Parsed]) -> Option<Spread> {
        if !self.rules.spreads_pipelines() {
            return Some(Spread::None);
        }
        let steps = commands.iter().filter(|command| !command.spec.has(PUBLISHES));
        let named = steps.clone().flat_map(|step| keys(step.spec, &step.words));
        let group = self
            .rules
            .group_of(named.chain(self.transaction.watched.keys.keys().map(|(_, key)| key)))
            .ok()?;
        let before = if self.has_pending_replies() { self.pipeline.in_flight.spread } else { Spread::None };
        before.with(group, self.rules.hides_shards || steps.clone().any(|step| step.spec.has_hidden_keys()))
    }

    /// Runs the commands that form a transaction. Returns what is left to do, or `None` if the transaction has joined the pipeline.
    pub(crate) async fn exec(
        &mut self,
        commands: Vec<Parsed>,
    ) -> Option<Box<dyn Iterator<Item = Part> + Send>> {
        if !self.is_transaction_strong() {
            return Some(self.exec_in_quorum(commands).await);
        }
        // Only such a transaction has started behind pending replies.
        let joins_pipeline = self.has_pending_replies()
            || self.transaction.bytes() <= PIPELINED_BYTES_MAX
                && self.server.monitors.is_empty()
                && !Internals::of(&self.node).traces().is_open()
                && self.joins_pipeline(&commands);
        if joins_pipeline {
            self.exec_in_pipeline(commands).await;
            return None;
        }
        Some(Box::new(self.exec_in_shard(commands).await.into_iter()))
    }

    async fn exec_in_pipeline(&mut self, mut commands: Vec<Parsed>) {
        self.submit_batches();
        self.pipeline.in_flight.spread =
            self.spread_after(&commands).unwrap_or(self.pipeline.in_flight.spread);
        let first_reply = self.pipeline.len();
        let is_hidden = self.choices.reply_mode.is_silent();
        let began = self.meter.last;
        let steps = commands.iter().filter(|command| !command.spec.has(PUBLISHES));
        if let Some(step) = steps.clone().next() {
            let destination = self.destination(step.spec);
            self.pipeline.in_flight.add(destination, &[], None);
        }
        self.begin_collecting_steps(steps);
        let mut done = 0;
        while done < commands.len() {
            done += self.run(commands.split_at_mut(done).1).await.commands;
        }
        let watched = take(&mut self.transaction.watched);
        let transaction = self.end_collecting_steps(watched);
        let outcome = commit_in_batch(&mut self.pipeline.requests, transaction);
        let bytes = self.transaction.bytes();
        self.transaction.end();
        self.pipeline.value_bytes += bytes;
        let source = Source::Exec { outcome, replies: self.pipeline.len() - first_reply, bytes };
        self.insert_exec(first_reply, source, began, is_hidden);
    }

    /// Writes the reply to an EXEC that has failed.
    pub(super) fn write_failed_exec(&mut self, error: &Error) {
        match error.kind {
            ErrorKind::Conflict => self.writer.null_array(),
            _ => self.writer.error(error_text(error)),
        }
    }

    async fn exec_in_quorum(&mut self, mut commands: Vec<Parsed>) -> Box<dyn Iterator<Item = Part> + Send> {
        let compares_siblings = self.rules.keeps_siblings
            && commands.iter().any(|command| command.spec.needs_executor_for_strings(&command.words));
        if !self.fits_one_slot(&commands)
            || compares_siblings && commands.iter().any(|command| command.spec.is_unfit_for_siblings())
        {
            return Box::new(commands.into_iter().map(Part::Command));
        }
        self.begin_collecting(commands.iter().any(uses_executor));
        self.transaction.uses_executor |= compares_siblings;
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
        self.submit_batches();
        self.transaction.uses_executor = false;
        self.transaction.reports_each_value = false;
        self.transaction.scripts = Default::default();
        self.transaction.collected.take().expect("only commands on keys run while a transaction is collected")
    }

    /// Begins the transaction of a shard, which the executor runs unless a step belongs to another service.
    fn begin_collecting_steps<'c>(&mut self, steps: impl Iterator<Item = &'c Parsed> + Clone) {
        let needs_executor = steps.clone().any(uses_executor);
        let has_only_strings =
            self.rules.has_executor() && steps.clone().all(|step| step.spec.is_of_strings());
        self.begin_collecting(needs_executor || has_only_strings);
        self.transaction.reports_each_value = has_only_strings && !needs_executor;
    }

    fn end_collecting_steps(&mut self, watched: Watched) -> Transaction {
        let mut transaction = self.end_collecting();
        for ((_, key), revision) in watched.keys {
            transaction.unless_changed(key, revision);
        }
        transaction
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
                    self.write_failed_exec(&error);
                    for part in parts.drain(..) {
                        if let Part::Reply(mut reply) = part {
                            reply.discard();
                            self.requeue(reply);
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
        let flushes = steps.clone().any(|step| step.spec.name == "flushdb");
        let flush_began = flushes.then(Instant::now);
        self.begin_collecting_steps(steps);
        for (mut command, is_step) in commands.into_iter().zip(are_steps) {
            if is_step {
                self.run(std::slice::from_mut(&mut command)).await;
                parts.extend(self.pipeline.withhold_last().map(Part::Reply));
            } else {
                self.transaction.scripts.note(command.spec, &command.words);
                parts.push(Part::Command(command));
            }
        }
        let transaction = self.end_collecting_steps(watched);
        let committed = match Internals::of(&self.node).traces().begin_request(None, || "exec".to_owned()) {
            None => transaction.commit().await,
            Some(span) => span.within(async { transaction.commit().await }).await,
        };
        if let Some(began) = flush_began
            && committed.as_ref().err().is_none_or(|error| error.kind == ErrorKind::OutcomeUnknown)
        {
            note_flush(self, false, began).await;
        }
        committed?;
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
        self.rules.place_of(all_keys)?;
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

fn is_search(Parsed { spec, words, .. }: &Parsed) -> bool {
    spec.service.is_some_and(|service| requests(spec, words).any(|arguments| service.is_search(arguments)))
}
