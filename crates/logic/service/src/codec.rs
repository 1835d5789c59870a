//! The default encoding of requests and responses between nodes: one byte of version, then postcard.

use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind};

const VERSION: u8 = 1;

/// Appends an encoded request or response of a service.
///
/// # Errors
/// `Invalid`: its type has no binary form.
pub(crate) fn encode<T: Serialize>(service: &str, value: &T, bytes: &mut Vec<u8>) -> Result<(), Error> {
    bytes.push(VERSION);
    postcard::to_io(value, bytes).map(drop).map_err(|error| {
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

#[cfg(test)]
mod tests {
    use super::*;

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
