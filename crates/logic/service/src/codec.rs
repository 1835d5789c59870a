//! The default encoding of requests and responses between nodes: one byte of version, then postcard.
//!
//! Postcard names no fields, so another version of a service could take a request for a different one. The fingerprint of its shape
//! therefore follows a request.

mod shape;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind};

const VERSION: u8 = 1;

/// Appends an encoded request or response of a service.
///
/// # Errors
/// `Invalid`: its type has no binary form.
pub fn encode<T: Serialize>(service: &str, value: &T, bytes: &mut Vec<u8>) -> Result<(), Error> {
    bytes.push(VERSION);
    postcard::to_extend(value, bytes).map_err(|error| {
        let message = format!(
            "a message of the service \"{service}\" has no binary form for other nodes ({error}); change its types: they \
             cannot have `flatten`, `untagged` or `skip_serializing_if`"
        );
        Error::new(ErrorKind::Invalid, message)
    })
}

/// Decodes a request or a response of a service from the default encoding. The result may borrow from `bytes`.
///
/// # Errors
/// `Invalid`: the version is unknown, or the bytes are malformed.
pub fn decode<'b, T: Deserialize<'b>>(service: &str, bytes: &'b [u8]) -> Result<T, Error> {
    let body = bytes
        .strip_prefix(&[VERSION])
        .ok_or("its version is unknown")
        .and_then(|body| postcard::from_bytes(body).map_err(|_| "it is malformed"));
    body.map_err(|why| {
        let message = format!(
            "a peer sent an invalid message of the service \"{service}\": {why}; upgrade the older node"
        );
        Error::new(ErrorKind::Invalid, message)
    })
}

/// As [`encode`], with the fingerprint.
pub(crate) fn encode_request<T: Serialize>(
    service: &str,
    request: &T,
    bytes: &mut Vec<u8>,
) -> Result<(), Error> {
    encode(service, request, bytes)?;
    bytes.extend(shape::fingerprint(request));
    Ok(())
}

/// Decodes a request, if this version of its type reads all of it, and as its sender meant it.
pub(crate) fn decode_request<T: Serialize + DeserializeOwned>(
    service: &str,
    bytes: &[u8],
) -> Result<T, Error> {
    match bytes.strip_prefix(&[VERSION]).map(postcard::take_from_bytes) {
        Some(Ok((request, rest))) if rest.is_empty() || rest == shape::fingerprint(&request) => Ok(request),
        _ => Err(unreadable(service)),
    }
}

fn unreadable(service: &str) -> Error {
    let message = format!(
        "a node cannot read this request of the service \"{service}\", because it runs another version of it; nothing was done: try \
         again when all members run the same version"
    );
    Error::new(ErrorKind::Invalid, message)
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn sent_to<T: Serialize + DeserializeOwned>(request: &impl Serialize) -> Result<T, Error> {
        let mut bytes = Vec::new();
        encode_request("till", request, &mut bytes).expect("plain data");
        decode_request("till", &bytes)
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Old {
        Pay { cents: u32 },
        Note(String),
    }

    #[test]
    fn request_of_another_version_is_read_as_it_was_meant_or_not_at_all() {
        #[derive(Serialize, Deserialize)]
        enum Appended {
            Pay { cents: u64 },
            Note(String),
            Refund { cents: u32 },
        }
        assert_eq!(sent_to(&Appended::Pay { cents: 7 }), Ok(Old::Pay { cents: 7 }));
        assert!(sent_to::<Appended>(&Old::Note("paid".to_owned())).is_ok());
        assert!(sent_to::<Old>(&Appended::Refund { cents: 7 }).is_err());

        #[derive(Serialize)]
        enum NewFields {
            Pay { cents: u32, discount: u32 },
            // The old type would take the number for the length of its text.
            Note(u8, String),
        }
        assert!(sent_to::<Old>(&NewFields::Pay { cents: 100, discount: 30 }).is_err());
        assert!(sent_to::<Old>(&NewFields::Note(5, "paid".to_owned())).is_err());

        #[derive(Serialize)]
        enum Inserted {
            Refund { cents: u32 },
        }
        assert!(sent_to::<Old>(&Inserted::Refund { cents: 7 }).is_err());

        #[derive(Serialize)]
        enum Signed {
            Pay { cents: i32 },
        }
        assert!(sent_to::<Old>(&Signed::Pay { cents: 7 }).is_err());
    }

    #[test]
    fn fingerprint_does_not_depend_on_the_order_of_a_map() {
        let of_number =
            |number: u32| if number < 50 { Old::Pay { cents: number } } else { Old::Note(String::new()) };
        let map: HashMap<u32, Old> = (0..100).map(|number| (number, of_number(number))).collect();
        assert_eq!(sent_to(&map), Ok(map));
    }

    #[test]
    fn request_of_the_previous_release_is_read_whole_or_not_at_all() {
        let mut bytes = Vec::new();
        encode("till", &Old::Pay { cents: 100 }, &mut bytes).expect("plain data");
        assert_eq!(decode_request("till", &bytes), Ok(Old::Pay { cents: 100 }));
        bytes.push(30);
        assert!(decode_request::<Old>("till", &bytes).is_err());
    }

    #[test]
    fn message_of_another_version_is_refused() {
        let value = (7_u64, "text".to_owned());
        let mut bytes = Vec::new();
        encode("scores", &value, &mut bytes).expect("plain data");
        let read = |bytes: &[u8]| decode::<(u64, String)>("scores", bytes);
        assert_eq!(read(&bytes), Ok(value));
        let other = [&[VERSION + 1], bytes.get(1..).unwrap_or_default()].concat();
        assert!(read(&other).is_err_and(|error| error.message.contains("scores")));
        for end in 0..bytes.len() {
            assert!(read(bytes.get(..end).unwrap_or_default()).is_err(), "{end}");
        }
    }

    #[test]
    fn type_without_a_binary_form_is_an_error() {
        #[derive(Serialize)]
        struct Flat {
            #[serde(flatten)]
            rest: std::collections::BTreeMap<String, u8>,
        }
        let error = encode("scores", &Flat { rest: [("a".to_owned(), 1)].into() }, &mut Vec::new())
            .expect_err("it is flat");
        assert!(error.message.contains("scores") && error.message.contains("flatten"), "{error}");
    }
}
