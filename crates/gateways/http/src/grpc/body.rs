//! Receives request messages. A call begins once its whole message has arrived.
//!
//! An announced length reserves no memory. Received bytes count in the node's memory for clients until the call ends,
//! so that clients cannot exhaust it. Memory that a method holds for its response counts until the response is sent.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures::StreamExt;
use slipring_model::limits;
use slipring_node::{ClientMemory, Held};
use slipring_tasks::run_for;
use tonic::{Code, Status};

use super::failure::{UNCHANGED, failed, invalid, late, refused};
use super::shapes::Shapes;
use super::{REQUEST_BYTES_MAX, compression};
use crate::body::{IncomingBody, until_sent};
use crate::decoded;

/// The time limit for the arrival of a message.
const ARRIVAL_TIME: Duration = Duration::from_secs(60);
/// The size of the prefix of each message: a flag and the length.
pub(super) const PREFIX_BYTES: usize = 5;
const MALFORMED: &str =
    "the request message cannot be decoded, or has more than 100 levels; nothing was changed";

tokio::task_local! {
    /// The memory of the current call: that of its user, if users have limits.
    static MEMORY: ClientMemory;
}

/// Runs a call with its whole message.
pub(super) async fn receive_whole<F: Future<Output = Response>>(
    (memory, shapes): (&ClientMemory, &Shapes),
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let memory = request.extensions().get().unwrap_or(memory).clone();
    let (mut head, body) = request.into_parts();
    let received = match tokio::time::timeout(ARRIVAL_TIME, receive(&memory, body)).await {
        Ok(received) => received,
        Err(_) => Err(late(UNCHANGED, "the request message did not arrive in time; nothing was changed")),
    };
    let plain = match received {
        Ok((message, held)) => compression::decompress(&mut head.headers, message, held).await,
        Err(status) => Err(status),
    };
    let measured = plain.and_then(|(message, held)| {
        let bytes =
            run_for(message.len(), || shapes.decoded_bytes(head.uri.path(), &message, memory.bytes_max()));
        let bytes = bytes.ok_or_else(|| invalid(MALFORMED))?;
        Ok((message, [held, decoded::hold(&memory, bytes).map_err(failed)?]))
    });
    match measured {
        Ok((message, _held)) => {
            let call = next(Request::from_parts(head, Body::from(message)));
            let mut response = MEMORY.scope(memory.clone(), call).await;
            let held = response.extensions_mut().remove::<Arc<Held>>();
            until_sent(response, &memory, held)
        }
        Err(status) => status.into_http(),
    }
}

/// A response that holds memory for `bytes` of values. Fails if there is no memory for them, on the node or
/// for the user of the call.
///
/// # Errors
/// The one of [`ClientMemory::hold`].
pub fn response<T>(message: T, bytes: usize, memory: &ClientMemory) -> Result<tonic::Response<T>, Status> {
    let held =
        MEMORY.try_with(|own| own.hold(bytes)).unwrap_or_else(|_| memory.hold(bytes)).map_err(failed)?;
    let mut response = tonic::Response::new(message);
    response.extensions_mut().insert(Arc::new(held));
    Ok(response)
}

/// Holds the memory for the JSON in a message, before it is decoded.
pub(super) fn hold_json(text: &str, memory: &ClientMemory) -> Result<Held, Status> {
    let memory = MEMORY.try_with(ClientMemory::clone).unwrap_or_else(|_| memory.clone());
    decoded::hold(&memory, decoded::json_bytes(text.as_bytes())).map_err(failed)
}

async fn receive(memory: &ClientMemory, body: Body) -> Result<(Bytes, Held), Status> {
    let mut chunks = body.into_data_stream();
    let mut message = IncomingBody::new(memory);
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk
            .map_err(|_| refused(Code::Cancelled, "the request message ended early; nothing was changed"))?;
        if !message.add(chunk) {
            return Err(failed(memory.refusal()));
        }
        check_size(message.bytes())?;
    }
    Ok(message.whole())
}

/// Refuses a message if its size or its announced length is too large.
fn check_size(bytes: &[u8]) -> Result<(), Status> {
    let announced = bytes.get(1..PREFIX_BYTES).and_then(|length| length.try_into().ok());
    let announced = announced.map_or(0, u32::from_be_bytes) as usize;
    if announced > REQUEST_BYTES_MAX || bytes.len() > REQUEST_BYTES_MAX + PREFIX_BYTES {
        return Err(too_large());
    }
    Ok(())
}

pub(super) fn too_large() -> Status {
    invalid(format!(
        "the request message is too large: a value has at most {} bytes, and a message 64 KiB more",
        limits::VALUE_BYTES_MAX
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(chunks: &[&[u8]]) -> Body {
        let chunks: Vec<_> =
            chunks.iter().map(|chunk| Ok::<_, Status>(Bytes::copy_from_slice(chunk))).collect();
        Body::from_stream(futures::stream::iter(chunks))
    }

    #[tokio::test]
    async fn message_arrives_unchanged() {
        let memory = ClientMemory::new(100);
        for chunks in [&[][..], &[b"\0\0\0\0\x03abc" as &[u8]], &[b"\0\0", b"\0\0\x03", b"", b"ab", b"c"]] {
            let (message, held) = receive(&memory, body(chunks)).await.expect("received");
            assert_eq!(message, chunks.concat());
            assert_eq!(held.bytes(), message.len());
        }
        assert_eq!(memory.bytes(), 0);
    }

    #[tokio::test]
    async fn received_message_counts_until_dropped() {
        let memory = ClientMemory::new(100);
        let held = receive(&memory, body(&[&[0; 60]])).await.expect("received");
        let refusal = receive(&memory, body(&[&[0; 30], &[0; 30]])).await.expect_err("refused");
        assert_eq!((refusal.code(), memory.bytes()), (Code::ResourceExhausted, 60));
        drop(held);
        assert!(receive(&memory, body(&[&[0; 30], &[0; 30]])).await.is_ok());
    }

    #[test]
    fn large_message_is_refused_by_its_announced_length() {
        let announce =
            |bytes: usize| [&[0], &u32::try_from(bytes).expect("a length").to_be_bytes()[..]].concat();
        let check = |chunk: Vec<u8>| check_size(&chunk).map_err(|refusal| refusal.code());
        assert_eq!(check(announce(REQUEST_BYTES_MAX)), Ok(()));
        assert_eq!(check(announce(REQUEST_BYTES_MAX + 1)), Err(Code::InvalidArgument));
        assert_eq!(check(vec![0; REQUEST_BYTES_MAX + PREFIX_BYTES + 1]), Err(Code::InvalidArgument));
    }
}
