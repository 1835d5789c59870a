//! A call of a service: its bucket, its key, its options and its deadline.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{BucketId, Error, limits};
use slipring_node::{CallOptions, Internals, Node};
use slipring_service::{Access, Service};
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::bucket_of;
use super::deadline::Deadline;
use super::failure::{UNCHANGED, UNKNOWN, failed, invalid};
use super::generated::v1;

/// The time that the node continues after the deadline of a call.
const GRACE: Duration = Duration::from_millis(50);
/// The message of `DEADLINE_EXCEEDED`.
const LATE: &str = "the deadline of the call passed before enough replicas answered; the metadata slipring-outcome tells \
 whether the call may have changed anything";

/// A call that has just arrived.
pub struct Call {
    at: (BucketId, Bytes),
    options: CallOptions,
    deadline: Deadline,
    ttl_start_ms: Option<u64>,
}

impl Call {
    /// A call for a key of the bucket with this name. An empty name means `default`.
    ///
    /// # Errors
    /// If there is no such bucket, or if the key, an option or the deadline in `metadata` is invalid.
    pub fn new(
        node: &Node,
        metadata: &MetadataMap,
        (bucket, key): (&str, Bytes),
        options: Option<v1::Options>,
    ) -> Result<Self, Status> {
        let deadline = Deadline::of(metadata)?;
        // The node gives up a little later than the client, so that the client's deadline ends the call.
        let left = deadline.left().map(|left| left + GRACE);
        let options = options_of(options.unwrap_or_default(), left)?;
        Ok(Self { at: (bucket_of(node, bucket)?, key_of(key)?), options, deadline, ttl_start_ms: None })
    }

    /// The same call for a request with a TTL, as in [`Internals::call_with_ttl`].
    #[must_use]
    pub fn with_ttl_start(self, ttl_start_ms: Option<u64>) -> Self {
        Self { ttl_start_ms, ..self }
    }

    /// Runs a request of `service`.
    ///
    /// # Errors
    /// Those of [`Node::call`] as statuses, and `DEADLINE_EXCEEDED`.
    pub async fn run<S: Service>(
        self,
        node: &Node,
        service: &'static S,
        request: S::Request,
    ) -> Result<S::Response, Status> {
        let outcome = if service.access(&request) == Access::Read { UNCHANGED } else { UNKNOWN };
        let (bucket, key) = self.at;
        let call =
            Internals::of(node).call_with_ttl(service, bucket, key, request, self.options, self.ttl_start_ms);
        finish(self.deadline, outcome, call).await
    }

    /// Runs a request, as JSON, of the service with this name. Returns the response as JSON.
    ///
    /// # Errors
    /// Those of [`Node::call_json`] as statuses, and `DEADLINE_EXCEEDED`.
    pub async fn run_json(self, node: &Node, service: &str, request: &[u8]) -> Result<Bytes, Status> {
        let call = node.call_json(service, self.at, request, self.options);
        finish(self.deadline, UNKNOWN, call).await
    }
}

async fn finish<T>(
    deadline: Deadline,
    outcome: &'static str,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Status> {
    deadline.within(call, outcome, LATE).await?.map_err(failed)
}

/// The options of a call. `left` is the time until its deadline.
fn options_of(options: v1::Options, left: Option<Duration>) -> Result<CallOptions, Status> {
    let acks = |name: &str, asked: Option<u32>| {
        let acks = asked.map(|asked| u8::try_from(asked).ok());
        match acks {
            None => Ok(None),
            Some(Some(acks)) if (1..=limits::REPLICAS_MAX).contains(&acks) => Ok(Some(acks)),
            _ => Err(invalid(format!("{name} must be 1 to {}", limits::REPLICAS_MAX))),
        }
    };
    let asked = match options.timeout_ms {
        Some(0) => return Err(invalid("timeout_ms must be above 0; omit it to use the node's own")),
        asked => asked.map(|asked| Duration::from_millis(asked.into())),
    };
    Ok(CallOptions {
        read_acks: acks("read_acks", options.read_acks)?,
        write_acks: acks("write_acks", options.write_acks)?,
        deadline: asked.into_iter().chain(left).min(),
        stays_here: false,
    })
}

/// A key of the permitted length.
fn key_of(key: Bytes) -> Result<Bytes, Status> {
    if (1..=limits::KEY_BYTES_MAX).contains(&key.len()) {
        Ok(key)
    } else {
        Err(invalid(format!("a key must have 1 to {} bytes, not {}", limits::KEY_BYTES_MAX, key.len())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shorter_timeout_applies() {
        let options = |timeout_ms| v1::Options { timeout_ms, ..v1::Options::default() };
        let deadline = |asked, left| options_of(options(asked), left).expect("options").deadline;
        let (short, long) = (Duration::from_millis(100), Duration::from_millis(900));
        assert_eq!(deadline(Some(100), Some(long)), Some(short));
        assert_eq!(deadline(Some(900), Some(short)), Some(short));
        assert_eq!(deadline(None, Some(long)), Some(long));
        assert_eq!(deadline(None, None), None);
        assert!(options_of(options(Some(0)), None).is_err());
    }

    #[test]
    fn invalid_options_are_refused() {
        for acks in [0, 8, 256, 257, u32::MAX] {
            let read = v1::Options { read_acks: Some(acks), ..v1::Options::default() };
            let write = v1::Options { write_acks: Some(acks), ..v1::Options::default() };
            assert!(options_of(read, None).is_err() && options_of(write, None).is_err(), "{acks}");
        }
        assert!(key_of(Bytes::new()).is_err());
        assert!(key_of(Bytes::from(vec![b'k'; limits::KEY_BYTES_MAX])).is_ok());
        assert!(key_of(Bytes::from(vec![b'k'; limits::KEY_BYTES_MAX + 1])).is_err());
    }
}
