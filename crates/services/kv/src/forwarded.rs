//! Requests that another node has forwarded. The value of a `Set` stays in the message, so it needs no allocation.

use bytes::Bytes;
use serde::Deserialize;
use slipring_model::Error;
use slipring_service::decode_message;

use crate::request::{Condition, Expiry, Request};

/// The first variants of [`Request`], in its order.
#[derive(Deserialize)]
enum Borrowed<'b> {
    Get,
    GetAll,
    Set {
        value: &'b [u8],
        expiry: Expiry,
        condition: Condition,
        returns_previous: bool,
        seen: Option<Bytes>,
    },
    #[serde(other)]
    Other,
}

pub(crate) fn decode(service: &str, bytes: &Bytes) -> Result<Request, Error> {
    match decode_message(service, bytes)? {
        Borrowed::Get => Ok(Request::Get),
        Borrowed::GetAll => Ok(Request::GetAll),
        Borrowed::Set { value, expiry, condition, returns_previous, seen } => {
            Ok(Request::Set { value: bytes.slice_ref(value), expiry, condition, returns_previous, seen })
        }
        Borrowed::Other => decode_message(service, bytes),
    }
}

#[cfg(test)]
mod tests {
    use slipring_service::Service;

    use super::*;
    use crate::KV;

    fn encoded(request: &Request) -> Bytes {
        let mut bytes = Vec::new();
        KV.encode_request(request, &mut bytes).expect("plain data");
        bytes.into()
    }

    #[test]
    fn requests_are_decoded_whole_or_not_at_all() {
        let full = Request::Set {
            value: "value".into(),
            expiry: Expiry::At(7),
            condition: Condition::IfEquals("before".into()),
            returns_previous: true,
            seen: Some("context".into()),
        };
        let others =
            [Request::Get, Request::GetAll, Request::Age, Request::Delete { seen: Some("context".into()) }];
        for request in [full, Request::set(Bytes::new())].into_iter().chain(others) {
            let bytes = encoded(&request);
            assert!(
                (0..bytes.len()).all(|end| KV.decode_request(bytes.slice(..end)).is_err()),
                "{request:?}"
            );
            assert_eq!(KV.decode_request(bytes), Ok(request));
        }
    }

    #[test]
    fn value_stays_in_its_message() {
        let bytes = encoded(&Request::set("value".into()));
        let Ok(Request::Set { value, .. }) = KV.decode_request(bytes.clone()) else { panic!("it is a Set") };
        assert!(bytes.as_ptr_range().contains(&value.as_ptr()));
    }
}
