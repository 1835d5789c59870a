//! The default encoding of requests and responses between nodes: one byte for the form, then postcard or MessagePack.
//!
//! Postcard names no fields, so another version of a service could take a request for a different one. The fingerprint of its shape
//! therefore follows a request.
//!
//! Postcard cannot carry a type that needs names or tags to read itself, such as `serde_json::Value`. Serde does not tell a writer
//! about that, so the sender reads its own message, and falls back to MessagePack.
//!
//! Invariant: a message that postcard can carry is sent as postcard, which every release reads.

mod shape;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind};

const POSTCARD: u8 = 1;
const MESSAGE_PACK: u8 = 2;
/// The most lists and maps around a value in MessagePack. `serde_json` has the same limit.
const DEPTH_MAX: usize = 128;

/// Appends a request or a response whose type is known to suit postcard.
///
/// # Errors
/// `Invalid`: it does not.
pub fn encode<T: Serialize>(service: &str, value: &T, bytes: &mut Vec<u8>) -> Result<(), Error> {
    bytes.push(POSTCARD);
    postcard::to_extend(value, bytes).map_err(|error| unsendable(service, &error))
}

/// Decodes a request or a response of a service from the default encoding. The result may borrow from `bytes`.
///
/// # Errors
/// `Invalid`: the form is unknown, or the bytes are malformed.
pub fn decode<'b, T: Deserialize<'b>>(service: &str, bytes: &'b [u8]) -> Result<T, Error> {
    let body = bytes
        .strip_prefix(&[POSTCARD])
        .ok_or("its version is unknown")
        .and_then(|body| postcard::from_bytes(body).map_err(|_| "it is malformed"));
    body.map_err(|why| invalid(service, why))
}

/// As [`encode`], with the fingerprint.
pub(crate) fn encode_plain_request<T: Serialize>(
    service: &str,
    request: &T,
    bytes: &mut Vec<u8>,
) -> Result<(), Error> {
    encode(service, request, bytes)?;
    bytes.extend(shape::fingerprint(request).into_iter().flatten());
    Ok(())
}

/// Appends a request of any type.
pub(crate) fn encode_request<T: Serialize + DeserializeOwned>(
    service: &str,
    request: &T,
    bytes: &mut Vec<u8>,
) -> Result<(), Error> {
    if let Some(fingerprint) = try_postcard(request, bytes) {
        bytes.extend(fingerprint);
        return Ok(());
    }
    let body = pack(request).map_err(|error| unsendable(service, &error))?;
    unpack_whole::<T>(&body).map_err(|why| unsendable(service, &why))?;
    bytes.push(MESSAGE_PACK);
    bytes.extend(body);
    Ok(())
}

/// Decodes a request, if this version of its type reads all of it, and as its sender meant it.
pub(crate) fn decode_plain_request<T: Serialize + DeserializeOwned>(
    service: &str,
    bytes: &[u8],
) -> Result<T, Error> {
    let is_meant = |request: &T, rest: &[u8]| shape::fingerprint(request).is_some_and(|own| own == rest);
    match bytes.strip_prefix(&[POSTCARD]).map(postcard::take_from_bytes) {
        Some(Ok((request, rest))) if rest.is_empty() || is_meant(&request, rest) => Ok(request),
        _ => Err(unreadable(service)),
    }
}

/// As [`decode_plain_request`], for any type.
pub(crate) fn decode_request<T: Serialize + DeserializeOwned>(
    service: &str,
    bytes: &[u8],
) -> Result<T, Error> {
    match bytes.strip_prefix(&[MESSAGE_PACK]) {
        Some(body) => unpack_whole(body).map_err(|_| unreadable(service)),
        None => decode_plain_request(service, bytes),
    }
}

/// Appends a response of any type.
pub(crate) fn encode_response<T: Serialize + DeserializeOwned>(
    service: &str,
    response: &T,
    bytes: &mut Vec<u8>,
) -> Result<(), Error> {
    if try_postcard(response, bytes).is_some() {
        return Ok(());
    }
    let body = pack(response).map_err(|error| unsendable(service, &error))?;
    unpack::<T>(&body).map_err(|error| unsendable(service, &error))?;
    bytes.push(MESSAGE_PACK);
    bytes.extend(body);
    Ok(())
}

/// Decodes a response of any type.
pub(crate) fn decode_response<T: DeserializeOwned>(service: &str, bytes: &[u8]) -> Result<T, Error> {
    match bytes.strip_prefix(&[MESSAGE_PACK]) {
        Some(body) => unpack(body).map_err(|_| invalid(service, "it is malformed")),
        None => decode(service, bytes),
    }
}

/// Appends a value as postcard and returns its fingerprint, if its type reads that back. Otherwise appends nothing.
fn try_postcard<T: Serialize + DeserializeOwned>(value: &T, bytes: &mut Vec<u8>) -> Option<[u8; 4]> {
    let fingerprint = shape::fingerprint(value)?;
    let start = bytes.len();
    bytes.push(POSTCARD);
    let is_read_whole =
        |body: &[u8]| postcard::take_from_bytes::<T>(body).is_ok_and(|(_, rest)| rest.is_empty());
    if postcard::to_extend(value, bytes).is_ok() && bytes.get(start + 1..).is_some_and(is_read_whole) {
        return Some(fingerprint);
    }
    bytes.truncate(start);
    None
}

fn pack(value: &impl Serialize) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut body = Vec::new();
    // Serde reads the content of a tagged or flattened type in the forms for people, such as an address as text.
    value.serialize(&mut rmp_serde::Serializer::new(&mut body).with_struct_map().with_human_readable())?;
    Ok(body)
}

fn unpack<T: DeserializeOwned>(body: &[u8]) -> Result<T, rmp_serde::decode::Error> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(body).with_human_readable();
    reader.set_max_depth(DEPTH_MAX);
    T::deserialize(&mut reader)
}

/// Fails if the type drops or adds a field. The order of a map may differ, so only the lengths can be compared.
fn unpack_whole<T: Serialize + DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    let value = unpack(body).map_err(|error| error.to_string())?;
    if !pack(&value).is_ok_and(|again| again.len() == body.len()) {
        return Err("it reads other fields than it writes".to_owned());
    }
    Ok(value)
}

#[cold]
fn unsendable(service: &str, why: &dyn std::fmt::Display) -> Error {
    let message = format!(
        "a message of the service \"{service}\" cannot go to another node ({why}); change its type, so that serde reads what it writes"
    );
    Error::new(ErrorKind::Invalid, message)
}

#[cold]
fn invalid(service: &str, why: &str) -> Error {
    let message =
        format!("a peer sent an invalid message of the service \"{service}\": {why}; upgrade the older node");
    Error::new(ErrorKind::Invalid, message)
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
    use std::fmt::Debug;
    use std::net::IpAddr;

    use super::*;

    fn sent_to<T: Serialize + DeserializeOwned>(
        request: &(impl Serialize + DeserializeOwned),
    ) -> Result<T, Error> {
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

        #[derive(Serialize, Deserialize)]
        enum NewFields {
            Pay { cents: u32, discount: u32 },
            // The old type would take the number for the length of its text.
            Note(u8, String),
        }
        assert!(sent_to::<Old>(&NewFields::Pay { cents: 100, discount: 30 }).is_err());
        assert!(sent_to::<Old>(&NewFields::Note(5, "paid".to_owned())).is_err());

        #[derive(Serialize, Deserialize)]
        enum Inserted {
            Refund { cents: u32 },
        }
        assert!(sent_to::<Old>(&Inserted::Refund { cents: 7 }).is_err());

        #[derive(Serialize, Deserialize)]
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
        let other = [&[MESSAGE_PACK + 1], bytes.get(1..).unwrap_or_default()].concat();
        assert!(read(&other).is_err_and(|error| error.message.contains("scores")));
        for end in 0..bytes.len() {
            assert!(read(bytes.get(..end).unwrap_or_default()).is_err(), "{end}");
        }
    }

    fn assert_travels<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, form: u8) {
        let (mut request, mut response) = (vec![7], vec![7]);
        encode_request("till", value, &mut request).expect("serde writes it");
        encode_response("till", value, &mut response).expect("serde writes it");
        for bytes in [&mut request, &mut response] {
            assert_eq!((bytes.remove(0), bytes.first()), (7, Some(&form)), "{value:?}");
        }
        assert_eq!(decode_request("till", &request).as_ref(), Ok(value));
        assert_eq!(decode_response("till", &response).as_ref(), Ok(value));
        for end in 0..response.len() {
            assert!(decode_response::<T>("till", response.get(..end).unwrap_or_default()).is_err());
        }
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Pay { cents: i64, from: IpAddr, last: Option<Old> },
    }

    #[test]
    fn every_shape_of_serde_travels() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        #[serde(untagged)]
        enum Untagged {
            Number(u8),
            List(Vec<Untagged>),
        }
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Flat {
            #[serde(flatten)]
            rest: HashMap<String, u8>,
            pairs: HashMap<(u8, u8), u8>,
        }
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Sparse {
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<u8>,
            bytes: Vec<u8>,
        }
        let last = Some(Old::Pay { cents: 1 });
        assert_travels(&Tagged::Pay { cents: -7, from: [10, 0, 0, 1].into(), last }, MESSAGE_PACK);
        assert_travels(&Untagged::List(vec![Untagged::Number(1)]), MESSAGE_PACK);
        let rest = (0..20).map(|number| (number.to_string(), number)).collect();
        assert_travels(&Flat { rest, pairs: [((1, 2), 3)].into() }, MESSAGE_PACK);
        assert_travels(&Sparse { note: Some(1), bytes: vec![2] }, POSTCARD);
        // Postcard would take the length of the bytes for a note, and still use up the whole message.
        let misread = (Sparse { note: None, bytes: vec![9] }, vec![0_u8]);
        assert_travels(&misread, MESSAGE_PACK);
    }

    #[test]
    fn plain_message_has_the_same_bytes_on_both_paths() {
        let (mut plain, mut any) = (Vec::new(), Vec::new());
        encode_plain_request("till", &Old::Pay { cents: 7 }, &mut plain).expect("plain data");
        encode_request("till", &Old::Pay { cents: 7 }, &mut any).expect("plain data");
        assert_eq!(plain, any);
    }

    #[test]
    fn tagged_request_with_a_new_field_is_not_read() {
        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type")]
        enum Later {
            Pay { cents: i64, from: IpAddr, last: Option<Old>, discount: i64 },
        }
        let later = Later::Pay { cents: 7, from: [10, 0, 0, 1].into(), last: None, discount: 3 };
        assert!(sent_to::<Later>(&later).is_ok());
        assert!(sent_to::<Tagged>(&later).is_err());
    }

    #[test]
    fn type_that_cannot_read_itself_is_blamed() {
        #[derive(Serialize, Deserialize)]
        struct Lopsided {
            #[serde(skip_serializing)]
            _cents: u32,
        }
        let error =
            encode_request("till", &Lopsided { _cents: 1 }, &mut Vec::new()).expect_err("a field is missing");
        assert!(error.message.contains("missing field") && !error.message.contains("version"), "{error}");
    }
}
