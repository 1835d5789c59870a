//! Calls of services: one request for each key of a command.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::{BucketId, Error, limits};
use slipring_node::{RedisAnswer, RedisTarget, RedisTurn, ServiceCommand};
use slipring_resp::Command;
use slipring_tasks::run_for;

use super::handler::Rest;
use super::waiting::{Calls, Content, has_met_collection};
use super::{SMALL_BYTES, Session, wrong_arity};
use crate::reply;
use crate::spec::flags::{ALL_OR_NONE, WRITE};
use crate::spec::{Spec, keys, one_request, requests};

/// The most requests of one command that a busy node runs at the same time.
const REQUESTS_AT_ONCE: usize = 32;
/// Runs a command of a service.
pub(super) fn call_service<'s>(
    session: &'s mut Session,
    (spec, service): (&'s Spec, &'s ServiceCommand),
    command: &'s Command,
) -> Rest<'s> {
    let before = session.mark();
    if spec.is_one_request() {
        call_with_all(session, (spec, service), command);
    } else if !spec.keys.are_many() {
        call_one(session, (spec, service), command.get(spec.keys.first as usize..).unwrap_or_default());
    } else {
        let requests = requests(spec, command);
        if !requests.remainder().is_empty() {
            session.writer.error(wrong_arity(&spec.name));
        } else if keys(spec, command).any(|key| key.len() > limits::KEY_BYTES_MAX) {
            // The request of that key would fail only after those of other keys have run.
            session.writer.error("ERR the key is longer than 4096 bytes");
        } else if spec.has(ALL_OR_NONE) {
            if let Some(name) = session.node.bucket_instead(service, session.bucket) {
                return Some(Box::pin(call_together_in(session, name, (spec, service), requests)));
            }
            call_together(session, session.bucket, (spec, service), requests);
        } else if is_atomic(session, service, requests.len()) {
            match session.check_together(session.bucket, keys(spec, command)) {
                Ok(()) => return Some(Box::pin(call_atomically(session, (spec, service), requests))),
                Err(refusal) if spec.has(WRITE) => session.writer.error(refusal),
                Err(_) => return Some(Box::pin(call_each(session, (spec, service), requests))),
            }
        } else {
            return Some(Box::pin(call_each(session, (spec, service), requests)));
        }
    }
    session.queue_since(before);
    None
}

/// Sends a request to a service, or adds it to the transaction that EXEC collects. The arguments begin with the key.
#[inline]
fn ask(session: &mut Session, spec: &Spec, service: &ServiceCommand, arguments: &[Bytes]) -> RedisAnswer {
    // The request of an earlier key may have waited for a hung disk.
    if spec.has(WRITE)
        && (session.staleness.is_stale() || session.staleness.has_new_stall(&session.node))
        && let Err(error) = session.staleness.check_write(&session.node)
    {
        session.transaction.together.iter_mut().for_each(|transaction| transaction.refuse(error.clone()));
        return RedisAnswer::Ready(Err(error));
    }
    let (bucket, options) = (session.bucket, &session.choices.options);
    let (transaction, bytes) =
        (session.transaction.together.as_mut(), arguments.iter().map(Bytes::len).sum());
    let is_small = bytes <= limits::TURN_ITEM_BYTES_MAX;
    if !is_small {
        session.waiting.turn.run();
    }
    let arrival = &session.waiting.turn.arrival();
    let turn = is_small.then_some(RedisTurn { turn: &mut session.waiting.turn, arrival, position: None });
    let target = RedisTarget { bucket, options, transaction, turn };
    run_for(bytes, || session.node.call_redis(service, target, arguments))
}

#[inline]
fn call_one(session: &mut Session, (spec, service): (&Spec, &ServiceCommand), arguments: &[Bytes]) {
    match ask(session, spec, service, arguments) {
        RedisAnswer::Ready(result) if !has_met_collection(spec, &result) => {
            session.write(result, spec.has(WRITE))
        }
        pending => {
            session.waiting.touch(arguments);
            session.waiting.push(Content::Call { pending, is_write: spec.has(WRITE) });
        }
    }
}

/// Sends one request that uses all keys of a command.
fn call_with_all(session: &mut Session, (spec, service): (&Spec, &ServiceCommand), command: &Command) {
    if let Err(refusal) = session.check_together(session.bucket, keys(spec, command)) {
        return session.writer.error(refusal);
    }
    keys(spec, command).for_each(|key| session.waiting.touch(std::slice::from_ref(key)));
    call_one(session, (spec, service), &one_request(spec, command));
}

/// Whether the requests of a command need a transaction of their own. In a strong bucket, no client sees a part of a command.
fn is_atomic(session: &Session, service: &ServiceCommand, requests: usize) -> bool {
    requests > 1
        && session.transaction.together.is_none()
        && session.node.shard_count(session.bucket).is_some()
        && session.node.bucket_instead(service, session.bucket).is_none()
}

async fn call_atomically(
    session: &mut Session,
    command: (&Spec, &ServiceCommand),
    requests: impl ExactSizeIterator<Item = &[Bytes]>,
) {
    session.transaction.together =
        Some(session.node.transaction(session.bucket).with(session.choices.options));
    call_each(session, command, requests).await;
    let transaction = session.transaction.together.take();
    transaction.into_iter().for_each(slipring_node::Transaction::run);
}

/// Sends one request for each key, in short time slices.
async fn call_each(
    session: &mut Session,
    (spec, service): (&Spec, &ServiceCommand),
    requests: impl ExactSizeIterator<Item = &[Bytes]>,
) {
    let mut calls = Calls::with_room_for(requests.len(), spec);
    let mut is_pending = false;
    for arguments in requests {
        // A write that is refused once runs later. So a second write to its key must wait for it.
        let is_again = || arguments.first().is_some_and(|key| session.waiting.touches(key));
        if is_pending && calls.is_write && session.transaction.together.is_none() && is_again() {
            session.finish_calls(&mut calls).await;
        }
        calls.answers.push(match ask(session, spec, service, arguments) {
            RedisAnswer::Ready(result) => {
                RedisAnswer::Ready(result.and_then(|outcome| session.counted(outcome, calls.is_write)))
            }
            pending => {
                is_pending = true;
                session.waiting.touch(arguments);
                pending
            }
        });
        // The reply is this error in any case, and each further key would cost a read.
        if !calls.is_write && matches!(calls.answers.last(), Some(RedisAnswer::Ready(Err(_)))) {
            break;
        }
        // The requests of a transaction run only after the last one was added.
        let is_sent = is_pending && session.transaction.together.is_none();
        if is_sent && calls.unfinished() >= REQUESTS_AT_ONCE && session.node.is_load_high() {
            session.finish_calls(&mut calls).await;
        }
        session.time_slice.step().await;
    }
    // Values that are many bytes together are written one after another, as fast as the client takes them.
    if is_pending || session.waiting.value_bytes > SMALL_BYTES {
        return session.waiting.push(Content::Calls(calls));
    }
    let before = session.mark();
    session.settle_calls(calls).await;
    session.queue_since(before);
}

/// As [`call_together`], in the service's own bucket, which may have to be created first.
async fn call_together_in<'c>(
    session: &mut Session,
    name: &str,
    (spec, service): (&Spec, &ServiceCommand),
    requests: impl Iterator<Item = &'c [Bytes]>,
) {
    // Earlier commands must not wait for the creation.
    session.waiting.turn.run();
    let node = session.node.clone();
    let bucket = node.bucket_for(service.service, name).await.and_then(|bucket| {
        bucket.ok_or_else(|| Error::unavailable("the bucket of the service is missing; nothing was done"))
    });
    let before = session.mark();
    match bucket {
        Ok(bucket) => call_together(session, bucket, (spec, service), requests),
        Err(error) => session.write(Err(error), false),
    }
    session.queue_since(before);
}

/// Sends one request for each key, and changes all keys or none.
fn call_together<'c>(
    session: &mut Session,
    bucket: BucketId,
    (spec, service): (&Spec, &ServiceCommand),
    requests: impl Iterator<Item = &'c [Bytes]>,
) {
    // Of two requests for one key, the last one counts.
    let requests: Vec<&[Bytes]> = requests.collect();
    let last: BTreeMap<&Bytes, usize> =
        requests.iter().zip(0..).filter_map(|(arguments, at)| Some((arguments.first()?, at))).collect();
    if let Err(refusal) = session.check_together(bucket, last.keys().copied()) {
        return session.writer.error(refusal);
    }
    let options = session.choices.options;
    // Only the EXEC of a strong bucket has such a command, and it becomes a part of that transaction.
    let mut own = None;
    let transaction = match &mut session.transaction.together {
        Some(outer) => outer,
        None => own.insert(session.node.transaction(bucket).with(options).all_or_none()),
    };
    let mut calls = Calls::with_room_for(last.len(), spec);
    let is_last = |arguments: &[Bytes], at| arguments.first().and_then(|key| last.get(key)) == Some(&at);
    for (arguments, _) in requests.into_iter().zip(0..).filter(|(arguments, at)| is_last(arguments, *at)) {
        let target =
            RedisTarget { bucket, options: &options, transaction: Some(&mut *transaction), turn: None };
        match session.node.call_redis(service, target, arguments) {
            // The arguments are wrong, so nothing runs.
            RedisAnswer::Ready(refused) => {
                transaction.remove_last(calls.answers.len());
                return reply::write(refused, &mut session.writer);
            }
            pending => calls.answers.push(pending),
        }
        session.waiting.touch(arguments);
    }
    match own {
        Some(own) => {
            session.waiting.turn.run();
            own.run();
        }
        None => {
            session.transaction.together.iter_mut().for_each(|outer| outer.group_last(calls.answers.len()))
        }
    }
    session.waiting.push(Content::Calls(calls));
}
