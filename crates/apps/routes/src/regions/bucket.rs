//! The keys of a bucket through the nearest cluster.

#![expect(clippy::missing_errors_doc, reason = "the type says them once")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use slipring_http::base64;
use slipring_kv::{Condition, Expiry, Request, Response};
use slipring_model::{Error, limits};
use slipring_service::{Access, Service};
use slipring_tasks::Boxed;

use super::client::{Answer, Nearest, escaped, invalid, not_of_a_node};
use super::failover::Effect;
use crate::kv::KV;
use crate::kv::strings::of_string;
use crate::target::{milliseconds, wrong_response};

/// The bucket with one name in whichever cluster is nearest. Only a global bucket has the same keys in all clusters.
///
/// A read goes to the next cluster after any failure. A write does so only if it had no effect. A write to a local bucket
/// needs a client with the addresses of one cluster. With several addresses, that check needs the permission for `INFO`.
///
/// # Errors
/// - `Unavailable`: no cluster could serve the request, and nothing was done.
/// - `OutcomeUnknown`: a write may have happened. It was not repeated.
/// - `Invalid`: the cluster has no such bucket, the key or the value is not allowed, or a write to a local bucket could reach
///   several clusters.
/// - `Forbidden`: the login is wrong, or lacks a right.
#[derive(Clone, Debug)]
pub struct RemoteBucket {
    client: Arc<Nearest>,
    escaped_name: String,
}

impl Nearest {
    /// The bucket with this name. Its first request fails if it does not exist.
    #[must_use]
    pub fn bucket(&self, name: &str) -> RemoteBucket {
        RemoteBucket { client: Arc::new(self.share()), escaped_name: escaped(name.as_bytes()) }
    }
}

impl RemoteBucket {
    /// Runs one request of a service on a key. The request and its response travel as JSON.
    pub async fn call<S: Service>(
        &self,
        service: &'static S,
        key: impl AsRef<[u8]>,
        request: S::Request,
    ) -> Result<S::Response, Error> {
        let effect = if service.access(&request) == Access::Read { Effect::Read } else { Effect::Write };
        let body = serde_json::to_vec(&request)
            .map_err(|error| invalid(&format!("the request has no JSON form: {error}; nothing was done")))?;
        let path = format!("/v1/services/{}/{}", escaped(S::NAME.as_bytes()), self.place(key.as_ref())?);
        let answer = self.ask(effect, "POST", &path, &body).await?;
        match answer.status {
            200 => serde_json::from_slice(&answer.body).map_err(|_| not_of_a_node()),
            _ => Err(answer.rejection()),
        }
    }

    /// Returns the value of a key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        let path = format!("/v1/kv/{}", self.place(key.as_ref())?);
        let answer = self.ask(Effect::Read, "GET", &path, &[]).await?;
        match answer.status {
            200 => Ok(Some(answer.body)),
            // Only the service chooses among siblings, and tells a missing key from a missing bucket.
            300 | 404 => match of_string(self.call(&KV, key, Request::Get).await?.into_value())? {
                Response::Value(found) => Ok(found.map(|found| found.value)),
                _ => Err(wrong_response()),
            },
            _ => Err(answer.rejection()),
        }
    }

    /// Writes a value. It expires after the bucket's time to live, if the bucket has one.
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(key.as_ref(), value.as_ref(), "").await
    }

    /// Writes a value that expires after `ttl`, which must be above zero.
    pub async fn set_for(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<(), Error> {
        self.write(key.as_ref(), value.as_ref(), &format!("?ttl_ms={}", milliseconds(ttl))).await
    }

    /// Writes a value, and returns the previous one.
    pub async fn replace(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Option<Bytes>, Error> {
        Ok(self.write_if(key.as_ref(), value.as_ref(), Condition::Always).await?.1)
    }

    /// Writes a value if this cluster knows none. Returns whether it did.
    pub async fn set_if_absent(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<bool, Error> {
        Ok(self.write_if(key.as_ref(), value.as_ref(), Condition::IfAbsent).await?.0)
    }

    /// Writes a value if this cluster has the expected one. Returns whether it did.
    pub async fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        expected: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        let condition = Condition::IfEquals(Bytes::copy_from_slice(expected.as_ref()));
        Ok(self.write_if(key.as_ref(), value.as_ref(), condition).await?.0)
    }

    /// Deletes a value, and returns it.
    pub async fn take(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        match of_string(self.call(&KV, key, Request::Take).await?)? {
            Response::Value(found) => Ok(found.map(|found| found.value)),
            _ => Err(wrong_response()),
        }
    }

    /// Deletes a value. Returns whether the key had one.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        match of_string(self.call(&KV, key, Request::Delete { seen: None }).await?)? {
            Response::Written { done, .. } => Ok(done),
            _ => Err(wrong_response()),
        }
    }

    /// Adds to an integer, and returns the sum that this cluster knows. A missing value counts as 0.
    pub async fn add(&self, key: impl AsRef<[u8]>, delta: i64) -> Result<i64, Error> {
        match of_string(self.call(&KV, key, Request::Add { delta }).await?)? {
            Response::Integer(sum) => Ok(sum),
            Response::NotANumber => Err(invalid("the value is not a 64-bit integer; nothing was changed")),
            Response::Overflow => Err(invalid("the sum exceeds 64 bits; nothing was changed")),
            _ => Err(wrong_response()),
        }
    }

    /// Runs a Redis command on a collection, and returns its reply in RESP2.
    pub(crate) fn run_command<'a>(
        &'a self,
        effect: Effect,
        command: &str,
        key: &'a [u8],
        arguments: &[Bytes],
    ) -> Boxed<'a, Result<Bytes, Error>> {
        let arguments: Vec<String> = arguments.iter().map(|argument| base64::encode(argument)).collect();
        let body = json!({ "command": command, "arguments_base64": arguments }).to_string();
        Boxed::new(async move {
            let path = format!("/v1/collections/{}", self.place(key)?);
            let answer = self.ask(effect, "POST", &path, body.as_bytes()).await?;
            if answer.status == 200 { Ok(answer.body) } else { Err(answer.rejection()) }
        })
    }

    /// Returns whether the condition held. Without a condition, also returns the previous value.
    async fn write_if(
        &self,
        key: &[u8],
        value: &[u8],
        condition: Condition,
    ) -> Result<(bool, Option<Bytes>), Error> {
        let value = Bytes::copy_from_slice(value);
        let returns_previous = matches!(condition, Condition::Always);
        let request =
            Request::Set { value, expiry: Expiry::Default, condition, returns_previous, seen: None };
        match of_string(self.call(&KV, key, request).await?)? {
            Response::Written { done, previous, .. } => Ok((done, previous)),
            Response::TooLarge => Err(invalid("the value is too large; nothing was changed")),
            _ => Err(wrong_response()),
        }
    }

    async fn write(&self, key: &[u8], value: &[u8], query: &str) -> Result<(), Error> {
        if value.len() > limits::VALUE_BYTES_MAX {
            return Err(invalid(&format!(
                "the value is larger than {} bytes; nothing was changed",
                limits::VALUE_BYTES_MAX
            )));
        }
        let path = format!("/v1/kv/{}{query}", self.place(key)?);
        let answer = self.ask(Effect::Write, "PUT", &path, value).await?;
        if answer.status == 204 { Ok(()) } else { Err(answer.rejection()) }
    }

    async fn ask(&self, effect: Effect, method: &str, path: &str, body: &[u8]) -> Result<Answer<'_>, Error> {
        self.client.ask(effect, Some(&self.escaped_name), method, path, body).await
    }

    /// The bucket and the key, as the end of a path.
    fn place(&self, key: &[u8]) -> Result<String, Error> {
        if !(1..=limits::KEY_BYTES_MAX).contains(&key.len()) {
            return Err(invalid(&format!(
                "a key must have 1 to {} bytes; nothing was done",
                limits::KEY_BYTES_MAX
            )));
        }
        Ok(format!("{}/{}", self.escaped_name, escaped(key)))
    }
}
