//! Keeps a write to a local bucket in one cluster. In another cluster it would succeed, and its readers would never see it.
//!
//! A client cannot know which cluster it would have chosen without an outage. So it refuses such a write if its addresses belong to
//! several clusters, even while all of them are up.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use serde_json::Value;
use slipring_model::{Error, ErrorKind};
use slipring_tasks::{Boxed, join_all};
use tokio::time::timeout;

use super::client::{Nearest, Port, invalid, not_of_a_node};
use super::failover::{Effect, PROBE_TIMEOUT};

/// What the node at one address has told about its cluster.
#[derive(Default)]
pub(super) struct KnownScopes {
    cluster: OnceLock<String>,
    /// Their names are escaped.
    global_buckets: Mutex<BTreeSet<String>>,
    /// Whether no other address is known to lead to another cluster.
    takes_local_writes: AtomicBool,
}

impl Nearest {
    /// Fails unless a write to this bucket may go to this port.
    pub(super) async fn check_write(&self, port: &Port, bucket: &str) -> Result<(), Error> {
        let known = &port.scopes;
        let is_known = self.ports.len() == 1
            || known.takes_local_writes.load(Relaxed)
            || known.global_buckets.lock().contains(bucket);
        if is_known { Ok(()) } else { self.learn_scope(port, bucket).await }
    }

    fn learn_scope<'a>(&'a self, port: &'a Port, bucket: &'a str) -> Boxed<'a, Result<(), Error>> {
        Boxed::new(async move {
            let described = self.describe(port, &format!("/v1/buckets/{bucket}")).await?;
            if described.pointer("/policy/scope").is_some_and(|scope| scope == "global") {
                port.scopes.global_buckets.lock().insert(bucket.to_owned());
            } else {
                self.check_one_cluster(port).await?;
                port.scopes.takes_local_writes.store(true, Relaxed);
            }
            Ok(())
        })
    }

    async fn check_one_cluster(&self, chosen: &Port) -> Result<(), Error> {
        let layout = self.layout(chosen).await?;
        let members = layout.get("nodes").and_then(Value::as_object).into_iter().flatten();
        let advertised: Vec<&str> =
            members.filter_map(|(_, entry)| entry.pointer("/addresses/http")?.as_str()).collect();
        let others: Vec<&Port> =
            self.ports.iter().filter(|port| !advertised.contains(&&*port.host)).collect();
        let unknown = others.iter().filter(|port| port.scopes.cluster.get().is_none());
        let asked: Vec<_> = unknown.map(|port| timeout(PROBE_TIMEOUT, self.layout(port))).collect();
        join_all(asked).await;
        let own = chosen.scopes.cluster.get();
        let is_foreign =
            |port: &&&Port| port.scopes.cluster.get().is_some_and(|cluster| Some(cluster) != own);
        if let Some(foreign) = others.iter().find(is_foreign) {
            return Err(invalid(&format!(
                "the bucket is not global, and {} and {} belong to different clusters; nothing was done: write it through a \
                 client with the addresses of one cluster",
                chosen.url, foreign.url
            )));
        }
        let Some(silent) = others.iter().find(|port| port.scopes.cluster.get().is_none()) else {
            return Ok(());
        };
        if self.describe(chosen, "/clusters").await?.as_object().is_some_and(|clusters| clusters.len() > 1) {
            return Err(Error::unavailable(format!(
                "the bucket is not global, and {} does not answer, which may belong to another cluster of the federation than {}; \
                 nothing was done",
                silent.url, chosen.url
            )));
        }
        Ok(())
    }

    /// Also notes the cluster of the port.
    async fn layout(&self, port: &Port) -> Result<Value, Error> {
        let layout = self.describe(port, "/v1/layout").await?;
        let cluster = layout.get("cluster").and_then(Value::as_str).ok_or_else(not_of_a_node)?;
        port.scopes.cluster.get_or_init(|| cluster.to_owned());
        Ok(layout)
    }

    /// The JSON at a path. It is null if there is none, as for a bucket that its first request creates.
    async fn describe(&self, port: &Port, path: &str) -> Result<Value, Error> {
        let answer = self.attempt(port, Effect::Read, "GET", path, &[]).await.1?;
        match answer.status {
            200 => serde_json::from_slice(&answer.body).map_err(|_| not_of_a_node()),
            404 => Ok(Value::Null),
            403 => Err(Error::new(
                ErrorKind::Forbidden,
                format!(
                    "a client with several addresses needs `+info` to write: {}",
                    answer.rejection().message
                ),
            )),
            _ => Err(answer.rejection()),
        }
    }
}
