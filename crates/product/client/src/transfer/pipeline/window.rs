//! Sends steps on one connection, many at a time, and repeats them after a failure.
//!
//! Invariant: a step leaves the queue only after its replies and those of all earlier steps. After a failure, the whole queue runs
//! again, so a later step always has the last word on its key.

use std::collections::VecDeque;
use std::time::Duration;

use crate::connection::Reply;
use anyhow::bail;
use slipring_interchange::{Step, StepKind, quoted};

use crate::transfer::server::{Lost, Server, UNREAD_BYTES_MAX, broken, bytes_of, is_refusal, lasting};

/// The steps or the bytes from which on they are sent. The node works on the earlier batches during that time.
const BATCH_STEPS: usize = 256;
const BATCH_BYTES: usize = 512 << 10;
const BATCHES_MAX: usize = 4;
pub(super) const BYTES_MAX: usize = BATCHES_MAX * BATCH_BYTES;
/// The wait after a broken connection. Until its default time limit, a node may still run the commands that it has received.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// The steps of one connection that the cluster has not acknowledged.
pub(super) struct Window {
    server: Server,
    /// The bucket of all steps in the queue.
    bucket: u32,
    queue: VecDeque<Step>,
    queued_bytes: usize,
    /// The steps at the front of the queue that the current connection has received, and the bytes of the others.
    sent: usize,
    unsent_bytes: usize,
}

impl Window {
    pub(super) fn new(server: Server) -> Self {
        Self { server, bucket: 0, queue: VecDeque::new(), queued_bytes: 0, sent: 0, unsent_bytes: 0 }
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Adds a step. An error may belong to an earlier one.
    pub(super) fn push(&mut self, bucket: u32, step: Step) -> anyhow::Result<()> {
        let (bytes, kind) = (size(&step), step.kind);
        // The commands of a log may have long replies.
        let is_full = kind == StepKind::Once && self.queued_bytes + bytes > UNREAD_BYTES_MAX;
        if bucket != self.bucket || kind == StepKind::Adding || is_full {
            self.flush()?;
        }
        self.bucket = bucket;
        self.queue.push_back(step);
        self.queued_bytes += bytes;
        self.unsent_bytes += bytes;
        if kind == StepKind::Adding {
            self.flush()
        } else if self.queue.len() - self.sent >= BATCH_STEPS || self.unsent_bytes >= BATCH_BYTES {
            self.run_until(BATCHES_MAX - 1)
        } else {
            Ok(())
        }
    }

    /// Waits until the cluster has acknowledged all steps.
    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        self.run_until(0)
    }

    /// Sends all steps, and waits until at most the given number of batches are left.
    fn run_until(&mut self, batches: usize) -> anyhow::Result<()> {
        while let Err(error) = self.attempt(batches) {
            (self.sent, self.unsent_bytes) = (0, self.queued_bytes);
            self.server.recover(error)?;
        }
        Ok(())
    }

    fn attempt(&mut self, batches: usize) -> anyhow::Result<()> {
        if self.sent < self.queue.len() {
            let commands: Vec<_> =
                self.queue.iter().skip(self.sent).flat_map(|step| &step.commands).collect();
            let written = self.server.connection(self.bucket)?.send(&commands);
            (self.sent, self.unsent_bytes) = (self.queue.len(), 0);
            written.map_err(|error| self.interrupted(error))?;
        }
        while self.queue.len() > batches * BATCH_STEPS || self.queued_bytes > batches * BATCH_BYTES {
            self.finish_first()?;
        }
        Ok(())
    }

    fn finish_first(&mut self) -> anyhow::Result<()> {
        let replies = self.replies(0)?;
        if let Some(failure) = replies.iter().find_map(|reply| is_passing(reply).then(|| reply.text())) {
            return Err(self.drain(replies, failure));
        }
        let Some(step) = self.queue.pop_front() else { return Ok(()) };
        (self.sent, self.queued_bytes) = (self.sent - 1, self.queued_bytes - size(&step));
        self.server.has_succeeded();
        match replies.iter().find(|reply| matches!(reply, Reply::Error(text) if !step.is_repeated_by(text))) {
            Some(error) => bail!("the cluster refuses {}: {}", quoted(&step.key), error.text()),
            None => Ok(()),
        }
    }

    /// The replies to the step at this place of the queue. Those of a transaction replace the reply to EXEC.
    fn replies(&mut self, place: usize) -> anyhow::Result<Vec<Reply>> {
        let mut replies = Vec::new();
        for _ in 0..self.queue.get(place).map_or(0, |step| step.commands.len()) {
            match self.server.connection(self.bucket)?.receive() {
                Ok(Reply::List(items)) if !items.is_empty() => replies.extend(items),
                Ok(reply) => replies.push(reply),
                Err(error) => return Err(self.interrupted(error)),
            }
        }
        Ok(replies)
    }

    /// Waits for the other replies after a failure, so that no old write overtakes its repetition.
    fn drain(&mut self, first: Vec<Reply>, failure: String) -> anyhow::Error {
        let mut first = Some(first);
        for place in 0..self.sent {
            let replies = match first.take().map_or_else(|| self.replies(place), Ok) {
                Ok(replies) => replies,
                Err(error) => return error,
            };
            if self.queue.get(place).is_some_and(|step| step.kind == StepKind::Once)
                && !replies.iter().all(is_refusal)
            {
                return unrepeatable(&failure);
            }
        }
        Lost(failure).into()
    }

    fn interrupted(&self, error: std::io::Error) -> anyhow::Error {
        if self.queue.iter().take(self.sent).any(|step| step.kind == StepKind::Once) {
            return unrepeatable(&error.to_string());
        }
        std::thread::sleep(SETTLING_TIME);
        broken(error)
    }
}

fn is_passing(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_)) && lasting(reply.clone()).is_err()
}

fn unrepeatable(failure: &str) -> anyhow::Error {
    anyhow::anyhow!("the cluster has failed during commands that must not run twice: {failure}")
}

pub(super) fn size(step: &Step) -> usize {
    step.commands.iter().map(bytes_of).sum()
}
