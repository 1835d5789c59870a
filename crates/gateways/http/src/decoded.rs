//! The memory that a request takes once it is decoded. It counts in the memory for clients before decoding begins.
//!
//! Two bytes of a request can become an element of a list, with a hundred bytes. Texts and bytes keep their size, which
//! counts already. The first bytes are free, as those of a value are.

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use slipring_model::{Error, ErrorKind, limits};
use slipring_node::{ClientMemory, Held};
use slipring_tasks::run_for;

use super::failure::Failure;

/// The memory of one value or field, in a list that has grown to twice its length.
pub(crate) const VALUE_BYTES: usize = 64;
/// The first allocation of a JSON array, and of a JSON object.
const ARRAY_BYTES: usize = 128;
const OBJECT_BYTES: usize = 640;
const FREE_BYTES: usize = 4 * 1024;

/// Holds the memory of a decoded request.
///
/// # Errors
/// `Invalid` if the request can never fit, `Overloaded` if it does not fit now.
pub(crate) fn hold(memory: &ClientMemory, bytes: usize) -> Result<Held, Error> {
    let bytes_max = memory.bytes_max();
    if bytes > bytes_max {
        let message = format!(
            "the request has too many elements: decoded, it takes more than the {bytes_max} bytes for clients; nothing was \
             changed: send fewer at a time"
        );
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    memory.hold(bytes.saturating_sub(FREE_BYTES))
}

/// The memory for the elements of a JSON text.
pub(crate) fn json_bytes(text: &[u8]) -> usize {
    run_for(text.len(), || {
        let (mut bytes, mut is_quoted, mut is_escaped) = (0_usize, false, false);
        // In UTF-16, a byte of a letter may look like a quote.
        for byte in slipring_input::text::to_utf8(text).unwrap_or_default().iter() {
            match byte {
                _ if is_escaped => is_escaped = false,
                b'"' => is_quoted = !is_quoted,
                _ if is_quoted => is_escaped = *byte == b'\\',
                b',' | b':' => bytes += VALUE_BYTES,
                b'[' => bytes += ARRAY_BYTES,
                b'{' => bytes += OBJECT_BYTES,
                _ => {}
            }
        }
        bytes
    })
}

/// Runs a request with a JSON body that has arrived whole.
pub(super) async fn hold_json(State(memory): State<ClientMemory>, request: Request, next: Next) -> Response {
    if request.method() == Method::GET {
        return next.run(request).await;
    }
    let memory = request.extensions().get().cloned().unwrap_or(memory);
    let (head, body) = request.into_parts();
    let body = to_bytes(body, limits::VALUE_BYTES_MAX).await.unwrap_or_default();
    match hold(&memory, json_bytes(&body)) {
        Ok(_held) => next.run(Request::from_parts(head, Body::from(body))).await,
        Err(error) if error.kind == ErrorKind::Invalid => {
            Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "invalid", error.message).into_response()
        }
        Err(error) => Failure::from(error).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_count_and_text_does_not() {
        assert_eq!(json_bytes(br#""[{,:\"[\\""#), 0);
        assert_eq!(json_bytes(br#"["\\",{"a":1}]"#), ARRAY_BYTES + OBJECT_BYTES + 2 * VALUE_BYTES);
    }

    #[test]
    fn request_that_never_fits_is_invalid() {
        let memory = ClientMemory::new(10 * FREE_BYTES);
        let _first = hold(&memory, 10 * FREE_BYTES).expect("room");
        let kind = |bytes| hold(&memory, bytes).err().map(|error| error.kind);
        let kinds = [2, 3, 11].map(|times| kind(times * FREE_BYTES));
        assert_eq!(kinds, [None, Some(ErrorKind::Overloaded), Some(ErrorKind::Invalid)]);
    }
}
