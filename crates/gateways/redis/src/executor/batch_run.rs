//! Runs the commands of a batch in order, as far as its limits allow.
//!
//! In a shard, the first commands that read or replace a short string run on its record, each as a transaction of its own. From
//! the first other command on, they share a transaction on a keyspace, so that a key and its pages are written once. If a command fails, a shard takes the transaction back,
//! runs the commands before that one again, and then gives the failed command a transaction that begins with it. If the changes are
//! rejected as a whole, as on a full disk, each command gets a transaction of its own.
//!
//! Invariant: each reply belongs to a run whose changes were kept, and an error reply to one whose changes were all dropped.

use std::ops::Range;
use std::time::Duration;

use slipring_formats::resp::Sink;
use slipring_model::{Error, Position, limits};
use slipring_service::keyspace::{BatchLimits, Keyspace, Setback, Transactor};
use slipring_types::{Effects, Handler};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::batch::{Batch, Request};
use super::message::Lookups;
use super::replies::Replies;
use crate::reply::write_simple;

/// In a quorum bucket, a batch ends after the command with which it has made this many steps, or has this many bytes of replies. It locks
/// its partition meanwhile.
const QUORUM_STEPS_MAX: u64 = 2048;
const QUORUM_REPLY_BYTES: usize = 64 * 1024;
/// In a strong bucket, the rest of a batch costs another commit.
const SHARD_STEPS_MAX: u64 = 32 * 1024;
/// The number of steps between two readings of a shard's clock.
const STEPS_PER_READING: u64 = 64;
/// A command with a reply of this size may have taken long, even with few steps.
const LONG_REPLY_BYTES: usize = 64 * 1024;
/// A shorter running time does not travel to the slow log.
const REPORTED_TIME_MIN: Duration = Duration::from_micros(100);
/// The keys that are prefetched together.
const PREFETCH_KEYS: usize = 32;

/// Runs the next commands within one transaction, which fails as a whole: one in a shard, and otherwise as many as fit its limits.
pub(super) fn in_one_transaction(
    batch: &Batch,
    keys: &Keyspace<'_>,
    replies: &mut Replies,
) -> Result<(), Error> {
    let next = replies.len();
    if next == 0 {
        replies.reserve(batch.len());
    }
    let end = if keys.merges { batch.len() } else { next + 1 };
    let mut must_end =
        |replies: &Replies| keys.steps() >= QUORUM_STEPS_MAX || replies.bytes() >= QUORUM_REPLY_BYTES;
    run_commands(batch, next..end, keys, replies, &mut must_end)
}

/// Runs the first commands, each with an outcome of its own. The rejection of a single command is an error, and no reply.
pub(super) fn in_shard(
    batch: &Batch,
    limits: BatchLimits<'_>,
    shard: &mut dyn Transactor,
    replies: &mut Replies,
) -> Result<(), Error> {
    replies.reserve(batch.len());
    for (count, request) in batch.requests().enumerate() {
        if count % PREFETCH_KEYS == 0 && count + 1 < batch.len() {
            if (limits.is_time_over)() && count > 0 {
                return Ok(());
            }
            shard.prefetch(&next_positions(batch.requests_in(count..batch.len())));
        }
        let result = run_on_string(request, shard, replies);
        if !matches!(result, Ok(true)) {
            replies.truncate(count);
        }
        match result {
            Ok(true) => {}
            Ok(false) => return on_keyspace(batch, limits, shard, replies),
            Err(Setback::Deferred) => return Ok(()),
            Err(Setback::Rejected(error)) => reject(batch, error, shard, replies)?,
        }
        if replies.bytes() >= limits.reply_bytes {
            break;
        }
    }
    Ok(())
}

/// The handler of a command that may need only the record of a short string.
#[inline]
pub(super) fn string_handler(request: Request<'_>) -> Option<&'static Handler> {
    let Request { words, call, .. } = request;
    let is_plain =
        call.task.is_none() && call.position.is_some() && words.get(1)?.len() <= limits::KEY_BYTES_MAX;
    let handler = is_plain.then(|| super::spec_of(request))?.facts.handler.as_ref();
    handler.filter(|handler| handler.needs_only_string(words))
}

/// Returns `false` if the command needs a keyspace.
#[inline]
fn run_on_string(
    request: Request<'_>,
    shard: &mut dyn Transactor,
    replies: &mut Replies,
) -> Result<bool, Setback> {
    let Request { words, call, .. } = request;
    let (Some(handler), Some(position), Some(key)) = (string_handler(request), call.position, words.get(1))
    else {
        return Ok(false);
    };
    let spec = super::spec_of(request);
    // A key with a known position is the name of its header.
    shard.on_string(key, position, spec.consumes(), &mut |context, cells| {
        let mut effects = Effects::default();
        let reply = handler.run_on_string(context, cells, words, &mut effects);
        write_simple(&reply, &mut Sink { out: &mut replies.buffer, is_resp3: call.is_resp3 });
        let Effects { hits, misses, expires_at, .. } = effects;
        replies.end_reply(Lookups { hits, misses, expires_at }, None);
        replies.bytes()
    })
}

fn reject(batch: &Batch, error: Error, shard: &dyn Transactor, replies: &mut Replies) -> Result<(), Error> {
    if batch.len() == 1 {
        return Err(error);
    }
    shard.count_rejection(&error);
    replies.push_error(&error);
    Ok(())
}

fn next_positions<'b>(requests: impl Iterator<Item = Request<'b>>) -> SmallVec<Position, PREFETCH_KEYS> {
    let mut positions: SmallVec<_, _> =
        requests.take(PREFETCH_KEYS).filter_map(|request| request.call.position).collect();
    positions.dedup();
    positions
}

/// Goes on with the first command that has no reply.
fn on_keyspace(
    batch: &Batch,
    limits: BatchLimits<'_>,
    shard: &mut dyn Transactor,
    replies: &mut Replies,
) -> Result<(), Error> {
    let mut is_one_by_one = false;
    // The index of a command that has failed behind others.
    let mut failed = None;
    loop {
        let first = replies.len();
        let end = if is_one_by_one { first + 1 } else { failed.unwrap_or(batch.len()) };
        // A repetition is known to be short.
        let watches_time = failed.take().is_none();
        let mut has_ended = false;
        let result = shard.transact(&mut |keys| {
            replies.truncate(first);
            has_ended = false;
            let mut next_reading = STEPS_PER_READING;
            let mut must_end = |replies: &Replies| {
                if replies.bytes() >= limits.reply_bytes || keys.is_full() || keys.steps() >= SHARD_STEPS_MAX
                {
                    return true;
                }
                if !watches_time || keys.steps() < next_reading {
                    return false;
                }
                next_reading = keys.steps() + STEPS_PER_READING;
                (limits.is_time_over)()
            };
            run_commands(batch, first..end, keys, replies, &mut must_end)?;
            has_ended = true;
            Ok(replies.bytes())
        });
        let reached = replies.len();
        match result {
            Ok(()) if reached < end => return Ok(()),
            Ok(()) => {}
            Err(setback) => {
                replies.truncate(first);
                if !has_ended && reached > first {
                    failed = Some(reached);
                    continue;
                }
                let Setback::Rejected(error) = setback else { return Ok(()) };
                if reached > first + 1 {
                    is_one_by_one = true;
                    continue;
                }
                reject(batch, error, shard, replies)?;
            }
        }
        if replies.len() == batch.len() || replies.bytes() >= limits.reply_bytes || (limits.is_time_over)() {
            return Ok(());
        }
    }
}

/// Runs the first command of a range, and further ones until `must_end`.
fn run_commands(
    batch: &Batch,
    range: Range<usize>,
    keys: &Keyspace<'_>,
    replies: &mut Replies,
    must_end: &mut dyn FnMut(&Replies) -> bool,
) -> Result<(), Error> {
    let mut requests = batch.requests_in(range);
    let mut last_reading = Instant::now();
    for count in 0.. {
        // The caller has prefetched the first keys.
        if count > 0 && count % PREFETCH_KEYS == 0 && requests.len() > 1 && !keys.merges {
            keys.prefetch(&next_positions(requests.clone()));
        }
        let Some(request) = requests.next() else { break };
        // A quorum bucket has only this transaction, so a script must not delay the later commands either.
        let shares_transaction = count > 0 || keys.merges && requests.len() > 0;
        let steps_before = keys.steps();
        let bytes_before = replies.bytes();
        super::run(request, shares_transaction, keys, replies)?;
        // A brief command is not worth a reading of the clock, so the next long one gets its time too.
        if keys.steps() >= steps_before + STEPS_PER_READING
            || replies.bytes() >= bytes_before + LONG_REPLY_BYTES
            || request.call.is_script()
        {
            let began = std::mem::replace(&mut last_reading, Instant::now());
            let ran = last_reading.saturating_duration_since(began);
            if ran >= REPORTED_TIME_MIN {
                replies.note_time(ran.as_micros() as u64);
            }
        }
        if requests.len() == 0 || must_end(replies) {
            break;
        }
        keys.end_command();
    }
    Ok(())
}

#[cfg(test)]
mod tests;
