//! A registry that a Slipring node serves over HTTP: addresses under a name, each with a time to live.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use serde::{Deserialize, Serialize};

use crate::book;
use crate::http::{Limits, send};
use crate::location::{InvalidLocation, Location};
use crate::source::{Failure, Found, Kept, Source, Withdrawn, keep_up};

/// The interval between reads of the list.
const POLL: Duration = Duration::from_secs(2);
/// The time to live of an entry, and the interval between renewals.
const LIFE: Duration = Duration::from_secs(15);
const RENEWAL: Duration = Duration::from_secs(5);

/// The limits of a request to the registry.
const LIMITS: Limits =
    Limits { connect: Duration::from_secs(3), response: Duration::from_secs(3), response_bytes: 512 * 1024 };

/// A name in one node's registry.
pub(crate) struct Registry {
    host: String,
    path: String,
}

/// The list in the registry's answer.
#[derive(Deserialize)]
struct List {
    addresses: Vec<String>,
}

/// An entry in a request to the registry.
#[derive(Serialize)]
struct Entry<'a> {
    address: &'a str,
    ttl_ms: u128,
}

impl Registry {
    /// `registry://host:port/name`.
    pub(crate) fn new(location: &Location) -> Result<Self, InvalidLocation> {
        location.expect_options(&[])?;
        location.host()?;
        location.endpoints()?;
        if !book::is_name(&location.path) {
            return Err(
                location.invalid(format!("write registry://host:port/name; a name is {}", book::NAME))
            );
        }
        Ok(Self { host: location.host()?.to_owned(), path: format!("/v1/registry/{}", location.path) })
    }

    async fn list(&self) -> Result<Vec<String>, Failure> {
        let response = self.ask(Method::GET, &self.path, Vec::new()).await?;
        if response.status() != StatusCode::OK {
            return Err(Failure::say(format!("{} answered {}", self.host, response.status())));
        }
        let list: List = serde_json::from_slice(response.body())
            .map_err(|error| Failure::new("its answer is no list", &error))?;
        Ok(list.addresses)
    }

    async fn put(&self, address: &str) -> Result<(), Failure> {
        let entry = Entry { address, ttl_ms: LIFE.as_millis() };
        let body = serde_json::to_vec(&entry).expect("an entry is plain data");
        let response = self.ask(Method::PUT, &self.path, body).await?;
        if response.status().is_success() {
            return Ok(());
        }
        let said = String::from_utf8_lossy(response.body()).chars().take(200).collect::<String>();
        Err(Failure::say(format!("{} answered {}: {said}", self.host, response.status())))
    }

    async fn remove(&self, address: &str) -> Result<(), Failure> {
        let path = format!("{}?address={address}", self.path);
        self.ask(Method::DELETE, &path, Vec::new()).await.map(|_| ())
    }

    async fn ask(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Response<Bytes>, Failure> {
        let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
        let request = request.body(body).map_err(|error| Failure::new("the request", &error))?;
        send(&self.host, request, &LIMITS).await.map_err(|error| Failure::new(&self.host, &error))
    }
}

impl Source for Registry {
    fn follow<'a>(&'a self, found: &'a Found) -> BoxFuture<'a, Failure> {
        Box::pin(async {
            loop {
                match self.list().await {
                    Ok(addresses) => found.publish(addresses),
                    Err(failure) => return failure,
                }
                tokio::time::sleep(POLL).await;
            }
        })
    }

    fn can_announce(&self) -> bool {
        true
    }

    fn announce<'a>(
        &'a self,
        address: &'a str,
        mut withdrawn: Withdrawn,
        kept: &'a Kept<'a>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            keep_up(RENEWAL, &mut withdrawn, kept, || self.put(address)).await?;
            self.remove(address).await
        })
    }
}
