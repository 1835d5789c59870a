//! Commands that need neither keys nor a connection. Sessions and scripts call the same functions.

use bytes::Bytes;
use slipring_node::{Topic, TopicKind};
use slipring_resp::{Digits, Sink, decimal};

use super::message::WriteAcks;
use crate::admit::wrong_arity;

const NOT_INTEGER: &str = "ERR value is not an integer or out of range";

/// What these commands know of their caller.
pub(crate) trait Context {
    /// The Unix time in milliseconds.
    fn now_ms(&self) -> u64;

    fn write_acks(&self) -> WriteAcks;
}

/// Writes the reply to a command, or returns its error.
pub(crate) type Keyless = fn(&[Bytes], &dyn Context, &mut Sink<'_>) -> Result<(), String>;

/// `PING`, and `ECHO`, which always has a message.
pub(crate) fn ping(words: &[Bytes], _: &dyn Context, sink: &mut Sink<'_>) -> Result<(), String> {
    match words {
        [_] => sink.simple("PONG"),
        [_, message] => sink.bulk(message),
        _ => return Err(wrong_arity("ping")),
    }
    Ok(())
}

pub(crate) fn time(_: &[Bytes], context: &dyn Context, sink: &mut Sink<'_>) -> Result<(), String> {
    let now_ms = context.now_ms();
    sink.array(2);
    sink.bulk(&Digits::unsigned(now_ms / 1000));
    sink.bulk(&Digits::unsigned(now_ms % 1000 * 1000));
    Ok(())
}

/// The reply to a write comes after its acknowledgements, so `WAIT` has nothing to wait for.
pub(crate) fn wait(words: &[Bytes], context: &dyn Context, sink: &mut Sink<'_>) -> Result<(), String> {
    let [_, replicas, timeout] = words else { return Err(wrong_arity("wait")) };
    decimal(replicas).ok_or(NOT_INTEGER)?;
    check_timeout(timeout)?;
    sink.integer(context.write_acks().other_replicas.into());
    Ok(())
}

/// The policy of the bucket decides whether an acknowledged write is on the disks, so `WAITAOF` does not wait either.
pub(crate) fn wait_for_disks(
    words: &[Bytes],
    context: &dyn Context,
    sink: &mut Sink<'_>,
) -> Result<(), String> {
    let [_, local, replicas, timeout] = words else { return Err(wrong_arity("waitaof")) };
    let local = decimal(local).ok_or(NOT_INTEGER)?;
    if !(0..=1).contains(&local) {
        return Err("ERR value is out of range, value must between 0 and 1".into());
    }
    if decimal(replicas).is_none_or(|replicas| replicas < 0) {
        return Err("ERR value is out of range, must be positive".into());
    }
    check_timeout(timeout)?;
    let WriteAcks { other_replicas, are_synced } = context.write_acks();
    if local == 1 && !are_synced {
        return Err("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.".into());
    }
    sink.array(2);
    sink.integer(are_synced.into());
    sink.integer(if are_synced { other_replicas.into() } else { 0 });
    Ok(())
}

fn check_timeout(word: &[u8]) -> Result<(), &'static str> {
    match decimal(word) {
        None => Err("ERR timeout is not an integer or out of range"),
        Some(..0) => Err("ERR timeout is negative"),
        Some(_) => Ok(()),
    }
}

/// The topic and the message of `PUBLISH` or `SPUBLISH`. A session sends them at once, and a script after its commit.
pub(crate) fn publication(words: &[Bytes], kind: TopicKind) -> (Topic, Bytes) {
    let word = |at| words.get(at).cloned().unwrap_or_default();
    (Topic { kind, name: word(1) }, word(2))
}
