//! The encoding of batches between nodes.
//!
//! A batch has the default encoding of services, and then a trailer with the fields that release 0.1.2 lacks. That release reads no
//! further than its last field, and sends no trailer. A second trailer has the fields that release 0.1.3 lacks, in the same way.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind};

use super::message::{Request, Response, ScriptNode, Task};

const VERSION: u8 = 1;
/// A peer's count reserves room for at most so many requests.
const USUAL_REQUESTS: usize = 256;

pub(super) fn encode_requests(requests: &[Request], out: &mut Vec<u8>) {
    out.push(VERSION);
    put(&requests, out);
    for request in requests {
        if let Task::Script(script) = &request.task {
            put(&script.is_observed, out);
            put(&script.may_flush, out);
            put(&script.write_acks, out);
            put(&script.database, out);
            put(&script.is_cluster, out);
        } else if let Task::Command { is_reported, redelivers, .. } = &request.task {
            put(is_reported, out);
            put(redelivers, out);
        }
    }
    if !requests.iter().any(needs_second_trailer) {
        return;
    }
    for request in requests {
        if let Task::Script(script) = &request.task {
            put(&script.reports_effects, out);
        } else if let Task::Command { reports_effects, exempt_lists, .. } = &request.task {
            put(reports_effects, out);
            put(exempt_lists, out);
        }
    }
}

fn needs_second_trailer(request: &Request) -> bool {
    match &request.task {
        Task::Script(script) => script.reports_effects,
        Task::Command { reports_effects, exempt_lists, .. } => *reports_effects || !exempt_lists.is_empty(),
        _ => false,
    }
}

/// `node` will run the requests.
pub(super) fn decode_requests(bytes: &Bytes, node: Option<&ScriptNode>) -> Result<Vec<Request>, Error> {
    let mut rest = bytes.strip_prefix(&[VERSION]).ok_or_else(malformed)?;
    let count: usize = take(&mut rest)?;
    let mut requests = Vec::with_capacity(count.min(USUAL_REQUESTS));
    for _ in 0..count {
        let task = take(&mut rest)?;
        let words: Vec<&[u8]> = take(&mut rest)?;
        let words = words.into_iter().map(|word| bytes.slice_ref(word)).collect();
        requests.push(Request { task, words, is_resp3: take(&mut rest)?, is_read: take(&mut rest)? });
    }
    for request in &mut requests {
        if let Task::Script(script) = &mut request.task {
            script.node = node.cloned().unwrap_or_default();
            if !rest.is_empty() {
                script.is_observed = take(&mut rest)?;
                script.may_flush = take(&mut rest)?;
                script.write_acks = take(&mut rest)?;
                script.database = take(&mut rest)?;
                script.is_cluster = take(&mut rest)?;
            }
        } else if let Task::Command { is_reported, redelivers, .. } = &mut request.task {
            *is_reported = !rest.is_empty() && take(&mut rest)?;
            *redelivers = !rest.is_empty() && take(&mut rest)?;
        }
    }
    for request in &mut requests {
        if rest.is_empty() {
            break;
        }
        if let Task::Script(script) = &mut request.task {
            script.reports_effects = take(&mut rest)?;
        } else if let Task::Command { reports_effects, exempt_lists, .. } = &mut request.task {
            *reports_effects = take(&mut rest)?;
            *exempt_lists = take(&mut rest)?;
        }
    }
    Ok(requests)
}

pub(super) fn encode_responses(responses: &[Response], out: &mut Vec<u8>) {
    out.push(VERSION);
    put(&responses, out);
    let has_effects = responses.iter().any(|response| !response.effects.is_empty());
    if has_effects || responses.iter().any(|response| !response.calls.is_empty() || response.unsent.is_some())
    {
        for response in responses {
            put(&response.calls, out);
            put(&response.trace, out);
            put(&response.unsent, out);
        }
    }
    if has_effects {
        for response in responses {
            put(&response.effects, out);
        }
    }
}

pub(super) fn decode_responses(bytes: &Bytes) -> Result<Vec<Response>, Error> {
    let mut rest = bytes.strip_prefix(&[VERSION]).ok_or_else(malformed)?;
    let mut responses: Vec<Response> = take(&mut rest)?;
    if !rest.is_empty() {
        for response in &mut responses {
            response.calls = take(&mut rest)?;
            response.trace = take(&mut rest)?;
            response.unsent = take(&mut rest)?;
        }
    }
    if !rest.is_empty() {
        for response in &mut responses {
            response.effects = take(&mut rest)?;
        }
    }
    Ok(responses)
}

fn put(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::to_io(value, out).expect("a vector takes plain data");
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
    use slipring_service::decode_message;

    use super::super::message::ScriptCall;
    use super::*;

    #[test]
    fn decoded_words_point_into_the_message() {
        let words = ["set".into(), "".into(), "value".into()].into();
        let request = Request { task: Task::PLAIN_COMMAND, words, is_resp3: true, is_read: false };
        let mut message = Vec::new();
        encode_requests(&[request.clone(), request.clone()], &mut message);
        let message = Bytes::from(message);
        let decoded = decode_requests(&message, None).unwrap().remove(1);
        assert_eq!((&*decoded.words, decoded.is_resp3, decoded.is_read), (&*request.words, true, false));
        assert!(message.as_ptr_range().contains(&decoded.words[2].as_ptr()));
        assert!(decode_requests(&message.slice(..12), None).is_err());
    }

    #[test]
    fn trailer_is_optional_for_sender_and_receiver() {
        let calls = vec![ScriptCall { name: "get".into(), count: 2, failed: 1, rejected: 0 }];
        let responses =
            vec![Response::default(), Response { hits: 7, calls: calls.clone(), ..Response::default() }];
        let mut new = Vec::new();
        encode_responses(&responses, &mut new);
        assert_eq!(decode_message::<Vec<Response>>("", &new).unwrap()[1].hits, 7);
        assert_eq!(decode_responses(&new.into()).unwrap()[1].calls, calls);
        let mut old = vec![VERSION];
        put(&responses, &mut old);
        assert_eq!(decode_responses(&old.into()).unwrap()[1].hits, 7);
    }
}
