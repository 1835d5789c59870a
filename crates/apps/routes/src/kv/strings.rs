//! These routes serve only strings.

use slipring_kv::Response;
use slipring_model::{Error, ErrorKind};

/// Turns the response for a collection or a queue into an error.
pub(crate) fn of_string(response: Response) -> Result<Response, Error> {
    if response == Response::OTHER_KIND { Err(no_string()) } else { Ok(response) }
}

pub(crate) fn no_string() -> Error {
    let message = "the key is a hash, list, set, sorted set or stream, or a queue; nothing was done: use it on the Redis port, or under /v1/queues";
    Error::new(ErrorKind::Invalid, message)
}
