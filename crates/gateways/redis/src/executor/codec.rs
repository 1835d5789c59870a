//! The encoding of batches and their replies between nodes. A command travels with its name, which all releases know.
//!
//! A batch has its requests first, and then a trailer with further fields of each. Two more trailers have rare fields, and are left out
//! from the end if no request needs them. The third one needs protocol version 15.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind, Position, record_name};

use super::batch::{Batch, CallKind, OpenBatch};
use super::message::{Details, ScriptNode, Task};
use super::replies::Replies;

const VERSION: u8 = 1;
/// The most replies for which a peer's count reserves room.
const USUAL_REPLIES: usize = 1024;
/// A longer word is rarely a key.
const PREFETCHED_BYTES_MAX: usize = 256;

pub(super) fn encode_batch(batch: &Batch, out: &mut Vec<u8>) {
    out.push(VERSION);
    put(&batch.len(), out);
    for request in batch.requests() {
        put(&(request.task, request.words, request.call.is_resp3, request.call.is_read), out);
    }
    let tasks = batch.requests().map(|request| request.task);
    for task in tasks.clone() {
        if let Task::Script(script) = task {
            put(&script.is_observed, out);
            put(&script.may_flush, out);
            put(&script.write_acks, out);
            put(&Some(script.database), out);
            put(&script.is_cluster, out);
        } else if let Task::Command { is_reported, redelivers, .. } = task {
            put(&(is_reported, redelivers), out);
        }
    }
    let has_third_trailer = tasks.clone().any(needs_third_trailer);
    if !has_third_trailer && !tasks.clone().any(needs_second_trailer) {
        return;
    }
    for task in tasks.clone() {
        if let Task::Script(script) = task {
            put(&script.reports_effects, out);
        } else if let Task::Command { reports_effects, exempt_lists, .. } = task {
            put(&(reports_effects, exempt_lists), out);
        }
    }
    if !has_third_trailer {
        return;
    }
    for task in tasks {
        if let Task::Script(script) = task {
            put(&(script.is_no_touch, script.allows_oom), out);
        } else if let Task::Command { is_no_touch, .. } = task {
            put(is_no_touch, out);
        }
    }
}

fn needs_third_trailer(task: &Task) -> bool {
    match task {
        Task::Script(script) => script.is_no_touch || script.allows_oom,
        Task::Command { is_no_touch, .. } => *is_no_touch,
        _ => false,
    }
}

fn needs_second_trailer(task: &Task) -> bool {
    match task {
        Task::Script(script) => script.reports_effects,
        Task::Command { reports_effects, exempt_lists, .. } => *reports_effects || !exempt_lists.is_empty(),
        _ => false,
    }
}

/// `node` will run the batch.
pub(super) fn decode_batch(bytes: &Bytes, node: Option<&ScriptNode>) -> Result<Batch, Error> {
    let mut rest = bytes.strip_prefix(&[VERSION]).ok_or_else(malformed)?;
    let count: usize = take(&mut rest)?;
    let mut batch = OpenBatch::default();
    let mut words = Vec::new();
    for _ in 0..count {
        let task: Task = take(&mut rest)?;
        for _ in 0..take::<usize>(&mut rest)? {
            words.push(bytes.slice_ref(take(&mut rest)?));
        }
        let (is_resp3, is_read) = take(&mut rest)?;
        // It counts only for a command with one key, and otherwise serves the prefetch.
        let key = words.get(1).filter(|key| key.len() <= PREFETCHED_BYTES_MAX && record_name::is_plain(key));
        let position = key.map(|key| Position::of(key));
        let is_plain = matches!(task, Task::Command { waiter: None, is_retry: false, is_limited: false, .. });
        let task = (!is_plain).then(|| Box::new(task));
        batch.push(CallKind { task, position, is_resp3, is_read, ..CallKind::default() }, words.drain(..));
    }
    if count == 0 {
        return Err(malformed());
    }
    for call in batch.calls_mut() {
        match call.task.as_deref_mut() {
            Some(Task::Script(script)) => {
                script.node = node.cloned().unwrap_or_default();
                script.is_observed = take(&mut rest)?;
                script.may_flush = take(&mut rest)?;
                script.write_acks = take(&mut rest)?;
                script.database = take::<Option<u32>>(&mut rest)?.ok_or_else(malformed)?;
                script.is_cluster = take(&mut rest)?;
            }
            None | Some(Task::Command { .. }) => {
                let sent: (bool, bool) = take(&mut rest)?;
                if sent != (false, false)
                    && let Task::Command { is_reported, redelivers, .. } = own_task(call)
                {
                    (*is_reported, *redelivers) = sent;
                }
            }
            _ => {}
        }
    }
    for call in batch.calls_mut() {
        if rest.is_empty() {
            break;
        }
        match own_task(call) {
            Task::Script(script) => script.reports_effects = take(&mut rest)?,
            Task::Command { reports_effects, exempt_lists, .. } => {
                (*reports_effects, *exempt_lists) = take(&mut rest)?;
            }
            _ => {}
        }
    }
    for call in batch.calls_mut() {
        if rest.is_empty() {
            break;
        }
        match own_task(call) {
            Task::Script(script) => (script.is_no_touch, script.allows_oom) = take(&mut rest)?,
            Task::Command { is_no_touch, .. } => *is_no_touch = take(&mut rest)?,
            _ => {}
        }
    }
    Ok(batch.close())
}

fn own_task(call: &mut CallKind) -> &mut Task {
    call.task.get_or_insert_with(|| Box::new(Task::PLAIN_COMMAND))
}

pub(super) fn encode_replies(replies: &Replies, out: &mut Vec<u8>) {
    out.reserve(replies.bytes());
    out.push(VERSION);
    put(&replies.len(), out);
    let none = Details::default();
    for reply in replies.iter() {
        put(&reply.bytes.len(), out);
        out.extend_from_slice(reply.bytes);
        let Details { blocked, messages, denied, version, .. } = reply.details.unwrap_or(&none);
        put(&(reply.lookups, blocked, messages, denied, version), out);
    }
    let all = replies.iter().map(|reply| reply.details.unwrap_or(&none));
    let has_times = all.clone().any(|details| details.ran_us > 0);
    let has_effects = has_times || all.clone().any(|details| !details.effects.is_empty());
    if has_effects || all.clone().any(|details| !details.calls.is_empty() || details.unsent.is_some()) {
        for Details { calls, trace, unsent, .. } in all.clone() {
            put(&(calls, trace, unsent), out);
        }
    }
    if has_effects {
        for details in all.clone() {
            put(&details.effects, out);
        }
    }
    if has_times {
        for details in all {
            put(&details.ran_us, out);
        }
    }
}

pub(super) fn decode_replies(bytes: &[u8], replies: &mut Replies) -> Result<(), Error> {
    let mut rest = bytes.strip_prefix(&[VERSION]).ok_or_else(malformed)?;
    let count: usize = take(&mut rest)?;
    replies.reserve(count.min(USUAL_REPLIES));
    for _ in 0..count {
        replies.buffer.extend_from_slice(take(&mut rest)?);
        let lookups = take(&mut rest)?;
        let (blocked, messages, denied, version): (Option<_>, Vec<_>, Option<_>, u64) = take(&mut rest)?;
        let has_details = blocked.is_some() || !messages.is_empty() || denied.is_some() || version > 0;
        let details = has_details
            .then(|| Box::new(Details { blocked, messages, denied, version, ..Details::default() }));
        replies.end_reply(lookups, details);
    }
    if rest.is_empty() {
        return Ok(());
    }
    for details in replies.details_mut() {
        let details = details.get_or_insert_default();
        (details.calls, details.trace, details.unsent) = take(&mut rest)?;
    }
    if !rest.is_empty() {
        for details in replies.details_mut() {
            details.get_or_insert_default().effects = take(&mut rest)?;
        }
    }
    if !rest.is_empty() {
        for details in replies.details_mut() {
            details.get_or_insert_default().ran_us = take(&mut rest)?;
        }
    }
    replies.recount();
    Ok(())
}

fn put(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::to_extend(value, out).expect("a vector takes plain data");
}

fn take<'i, T: Deserialize<'i>>(input: &mut &'i [u8]) -> Result<T, Error> {
    let (value, rest) = postcard::take_from_bytes(input).map_err(|_| malformed())?;
    *input = rest;
    Ok(value)
}

fn malformed() -> Error {
    Error::new(ErrorKind::Invalid, "a peer sent an invalid batch of Redis commands; upgrade the older node")
}

#[cfg(test)]
mod tests {
    use super::super::message::{Lookups, Script, ScriptCall};
    use super::*;

    /// `SET "" v` in RESP3, and `GET k`, in protocol version 14.
    const TWO_COMMANDS: &[u8] =
        b"\x01\x02\0\0\0\0\x03\x03set\0\x01v\x01\0\0\0\0\0\x02\x03get\x01k\0\x01\0\0\0\0";
    /// `+OK` with seven hits, as every release sends it.
    const ONE_REPLY: &[u8] = b"\x01\x01\x05+OK\r\n\x07\0\0\0\0\0\0";

    fn decoded(bytes: &[u8]) -> Replies {
        let mut replies = Replies::default();
        decode_replies(bytes, &mut replies).unwrap();
        replies
    }

    #[test]
    fn batch_has_the_encoding_of_the_last_release_and_points_into_its_message() {
        let message = Bytes::from_static(TWO_COMMANDS);
        let batch = decode_batch(&message, None).unwrap();
        let set = batch.requests().next().unwrap();
        assert_eq!(
            (set.words, set.call.is_resp3, set.call.is_read),
            (&["set", "", "v"].map(Bytes::from)[..], true, false)
        );
        assert!(message.as_ptr_range().contains(&set.words[2].as_ptr()));
        assert!(!batch.is_read() && batch.part(1..2).is_read());
        let mut again = Vec::new();
        encode_batch(&batch, &mut again);
        assert_eq!(again, TWO_COMMANDS);
        assert!(decode_batch(&message.slice(..12), None).is_err());
    }

    #[test]
    fn flags_for_size_limits_travel_behind_the_older_trailers() {
        let encoded = |allows_oom| {
            let script = Task::Script(Script { allows_oom, ..Script::default() });
            let mut batch = OpenBatch::default();
            batch.push(CallKind::default(), ["get", "k"].map(Bytes::from).into_iter());
            batch.push(CallKind::of(script, false), std::iter::empty());
            let mut message = Vec::new();
            encode_batch(&batch.close(), &mut message);
            Bytes::from(message)
        };
        assert!(encoded(true).starts_with(&encoded(false)));
        for allows_oom in [false, true] {
            let batch = decode_batch(&encoded(allows_oom), None).unwrap();
            let Task::Script(script) = batch.requests().last().unwrap().task else { panic!("a script") };
            assert_eq!((script.allows_oom, script.is_no_touch), (allows_oom, false));
        }
    }

    #[test]
    fn trailer_of_replies_is_optional_for_sender_and_receiver() {
        let mut replies = decoded(ONE_REPLY);
        let reply = replies.get(0).unwrap();
        assert_eq!((reply.bytes, reply.lookups.hits, reply.details.is_none()), (&b"+OK\r\n"[..], 7, true));

        let calls = vec![ScriptCall { name: "get".into(), count: 2, failed: 1, rejected: 0 }];
        replies.truncate(0);
        replies.buffer.extend(b"+OK\r\n");
        let details = Details { calls: calls.clone(), ran_us: 9, ..Details::default() };
        replies.end_reply(Lookups { hits: 7, ..Lookups::default() }, Some(Box::new(details)));
        let mut message = Vec::new();
        encode_replies(&replies, &mut message);
        assert!(message.starts_with(ONE_REPLY));
        let details = decoded(&message).take(0).unwrap().details;
        assert_eq!((details.calls, details.ran_us), (calls, 9));
    }
}
