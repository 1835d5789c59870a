//! Learns the members of each cluster from its layout, and probes their readiness.
//!
//! Invariant: a node counts as healthy only on a connection that has shown the id of its cluster. Another cluster may reuse an address.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use http::{Request, StatusCode};
use parking_lot::Mutex;
use serde::Deserialize;
use slipring_client::credentials;
use slipring_client::output::note;
use slipring_http_client::{Connection, RequestBody};
use slipring_input::address::{self, HTTP_PORT};
use slipring_model::{ClusterId, NodeId};
use slipring_ring::{NodeEntry, NodeState};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::pool::{Endpoint, Health, Pool};
use super::seeds::Seeds;
use crate::client::member_url;
use crate::http::HttpPort;

/// The interval of probes for the selected node, and for the others.
const SELECTED_INTERVAL: Duration = Duration::from_millis(200);
const STANDBY_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_millis(750);
/// The timeout of a connection, and of a request for the layout.
const SETUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval of requests for the layout, in each cluster.
const LAYOUT_INTERVAL: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The most probed members of one cluster. Each probe keeps a connection open.
const MEMBERS_MAX: usize = 16;

/// The part of a layout that a sidecar needs.
#[derive(Deserialize)]
struct Membership {
    cluster: ClusterId,
    epoch: u64,
    nodes: BTreeMap<NodeId, NodeEntry>,
}

/// The newest layout of a cluster.
struct Learned {
    epoch: u64,
    asked_at: Instant,
}

pub(super) struct Probes {
    pub(super) pool: Mutex<Pool>,
    /// Notified after each probe.
    pub(super) probed: Notify,
    /// The last reason why a node has not agreed to reject writes to its local buckets.
    pub(super) last_refusal: Mutex<LastError>,
    seeds: Mutex<Seeds>,
    learned: Mutex<BTreeMap<ClusterId, Learned>>,
    ranks: RandomState,
    /// The addresses on which the sidecar listens.
    own: [SocketAddr; 2],
}

impl Probes {
    pub(super) fn start(seeds: Vec<String>, own: [SocketAddr; 2]) -> anyhow::Result<Arc<Self>> {
        let urls = seeds.iter().map(|seed| HttpPort::new(Some(seed), SETUP_TIMEOUT).url().to_owned());
        let probes = Arc::new(Self {
            pool: Mutex::new(Pool::new(Instant::now(), seeds.len())),
            probed: Notify::new(),
            last_refusal: Mutex::default(),
            seeds: Mutex::new(Seeds::new(urls.collect())),
            learned: Mutex::default(),
            ranks: RandomState::new(),
            own,
        });
        for seed in seeds {
            ensure!(!probes.is_own(&seed), "--node {seed} is the sidecar itself; give the address of a node");
            slipring_tasks::spawn(Arc::clone(&probes).follow_seed(seed));
        }
        Ok(probes)
    }

    pub(super) fn record(&self, endpoint: &Endpoint, health: Health, rtt: Option<Duration>) {
        let mut pool = self.pool.lock();
        let before = pool.selected().cloned();
        pool.record(Instant::now(), endpoint, health, rtt);
        if let Some(selected) = pool.selected().filter(|selected| before.as_ref() != Some(*selected)) {
            note!("slipring: using the node at {} of cluster {}", selected.http, selected.cluster.short());
        }
        self.probed.notify_waiters();
    }

    /// Whether a URL leads back to this process.
    fn is_own(&self, url: &str) -> bool {
        let Ok(address::Url { address, .. }) = address::url(url) else { return false };
        let is_own_host = |own: IpAddr| match address.ip() {
            Some(ip) => ip == own || own.is_unspecified() && ip.is_loopback(),
            None => address.host.eq_ignore_ascii_case("localhost"),
        };
        let port = address.port.map_or(HTTP_PORT, u16::from);
        self.own.iter().any(|own| own.port() == port && is_own_host(own.ip()))
    }

    /// Asks a seed for the members whenever its cluster has no ready node. All their addresses may have changed.
    async fn follow_seed(self: Arc<Self>, seed: String) {
        let mut cluster = None;
        let mut last_error = LastError::default();
        let mut is_first = true;
        loop {
            if !cluster.is_some_and(|cluster| self.pool.lock().has_ready(cluster)) {
                let asked = async { self.learn(&mut Link::open(&seed).await?, cluster).await };
                match asked.await {
                    Ok(found) => cluster = Some(found),
                    Err(error) => last_error.report(&error),
                }
            }
            if std::mem::take(&mut is_first) {
                self.pool.lock().pending_seeds -= 1;
            }
            sleep(STANDBY_INTERVAL).await;
        }
    }

    /// Reads the members from a node, which must belong to the `expected` cluster.
    async fn learn(
        self: &Arc<Self>,
        link: &mut Link,
        expected: Option<ClusterId>,
    ) -> anyhow::Result<ClusterId> {
        let membership = link.membership().await?;
        let needs_federation = self.seeds.lock().depends_on_federation(link.port.url());
        let is_federated = needs_federation && link.may_be_federated().await?;
        let url = link.port.url();
        ensure!(
            expected.is_none_or(|expected| expected == membership.cluster),
            "the node at {url} belongs to another cluster now; to use that cluster, restart the sidecar"
        );
        // This comes first, so that no connection reaches a second cluster with the right to write to its local buckets.
        self.review_seeds(url, &membership, is_federated);
        self.adopt(url, &membership)?;
        Ok(membership.cluster)
    }

    fn review_seeds(&self, source: &str, membership: &Membership, is_federated: bool) {
        let advertised: Vec<&str> =
            membership.nodes.values().map(|entry| entry.addresses.http.as_str()).collect();
        let mut seeds = self.seeds.lock();
        seeds.note_cluster(source, membership.cluster, &advertised);
        if is_federated {
            seeds.note_federation();
        }
        let may_span_clusters = seeds.may_span_clusters();
        if !self.pool.lock().set_needs_global_writes(may_span_clusters) {
            return;
        }
        if may_span_clusters {
            note!(
                "slipring: --node has several clusters, or an address that has not answered yet; clients may write only to global buckets"
            );
        } else {
            note!(
                "slipring: all addresses of --node belong to one cluster; clients may write to all buckets"
            );
        }
    }

    fn adopt(self: &Arc<Self>, source: &str, membership: &Membership) -> anyhow::Result<()> {
        let Membership { cluster, epoch, ref nodes } = *membership;
        let now = Instant::now();
        let mut learned = self.learned.lock();
        if learned.get(&cluster).is_some_and(|known| known.epoch > epoch) {
            return Ok(());
        }
        let endpoint = |entry: &NodeEntry| {
            // Behind a tunnel, a member may advertise a port of the sidecar, which would then connect to itself without end.
            let url = |address: &str| {
                member_url(source, address, credentials::has_login()).filter(|url| !self.is_own(url))
            };
            let http = url(&entry.addresses.http)?;
            Some(Endpoint {
                rank: self.ranks.hash_one(&http),
                cluster,
                http,
                redis: url(&entry.addresses.redis)?,
            })
        };
        let members = nodes.values().filter(|entry| entry.role.state != NodeState::Lost);
        let mut listed: Vec<Endpoint> = members.filter_map(endpoint).collect();
        ensure!(
            !listed.is_empty(),
            "no member of the cluster at {source} advertises usable Redis and HTTP addresses; check --advertise on the \
             nodes, and give an advertised address with --node"
        );
        listed.sort();
        listed.dedup();
        listed.truncate(MEMBERS_MAX);
        learned.insert(cluster, Learned { epoch, asked_at: now });
        for endpoint in self.pool.lock().set_members(now, cluster, listed) {
            note!("slipring: found a member at {}", endpoint.http);
            slipring_tasks::spawn(Arc::clone(self).follow_member(endpoint));
        }
        Ok(())
    }

    /// Probes a node until it leaves the pool.
    async fn follow_member(self: Arc<Self>, endpoint: Endpoint) {
        let mut last_error = LastError::default();
        while self.pool.lock().health(&endpoint).is_some() {
            if let Err(error) = self.probe(&endpoint, &mut last_error).await {
                last_error.report(&error);
                self.record(&endpoint, Health::Down, None);
                sleep(STANDBY_INTERVAL).await;
            }
        }
    }

    /// Probes a node on one connection.
    async fn probe(self: &Arc<Self>, endpoint: &Endpoint, last_error: &mut LastError) -> anyhow::Result<()> {
        let mut link = Link::open(&endpoint.http).await?;
        self.learn(&mut link, Some(endpoint.cluster)).await?;
        *last_error = LastError::default();
        while self.pool.lock().health(endpoint).is_some() {
            let sent_at = Instant::now();
            let (status, _) = link.get("/readyz", None, PROBE_TIMEOUT).await?;
            let health = if status.is_success() { Health::Ready } else { Health::Unready };
            self.record(endpoint, health, Some(sent_at.elapsed()));
            if health == Health::Ready
                && self.begin_refresh(endpoint.cluster)
                && let Err(error) = self.learn(&mut link, Some(endpoint.cluster)).await
            {
                // The known members stay in use, for instance after a change of the sidecar's password.
                last_error.report(&error);
            }
            let probed_at = Instant::now();
            loop {
                sleep(SELECTED_INTERVAL).await;
                let is_standby = self.pool.lock().selected().is_some_and(|selected| selected != endpoint);
                if !is_standby || probed_at.elapsed() >= STANDBY_INTERVAL {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Whether it is time to read the layout of a cluster again. Only one caller per interval gets `true`.
    fn begin_refresh(&self, cluster: ClusterId) -> bool {
        match self.learned.lock().get_mut(&cluster) {
            Some(learned) if learned.asked_at.elapsed() >= LAYOUT_INTERVAL => {
                learned.asked_at = Instant::now();
                true
            }
            _ => false,
        }
    }
}

/// Keeps a retry loop from logging the same error again.
#[derive(Default)]
pub(super) struct LastError(String);

impl LastError {
    pub(super) fn report(&mut self, error: &anyhow::Error) {
        let text = format!("{error:#}");
        if text != self.0 {
            note!("slipring: {text}");
            self.0 = text;
        }
    }
}

/// A kept-alive connection to the HTTP port of a node.
struct Link {
    port: HttpPort,
    connection: Connection,
}

impl Link {
    async fn open(url: &str) -> anyhow::Result<Self> {
        let port = HttpPort::new(Some(url), SETUP_TIMEOUT);
        let (stream, host) = port.connect(SETUP_TIMEOUT).await?;
        Ok(Self { port, connection: Connection::open(stream, &host).await? })
    }

    async fn membership(&mut self) -> anyhow::Result<Membership> {
        let (status, body) = self.get("/v1/layout", credentials::authorization(), SETUP_TIMEOUT).await?;
        self.port.check_tls(status.as_u16(), &body)?;
        let url = self.port.url();
        if status.is_success() {
            return serde_json::from_slice(&body)
                .with_context(|| format!("{url} is no Slipring node; check --node"));
        }
        let failure: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let reason =
            failure.pointer("/error/message").and_then(|text| text.as_str()).unwrap_or(status.as_str());
        let advice = match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                "; the sidecar needs --user and --password-file of a user with +info"
            }
            _ => "",
        };
        bail!("the node at {url} does not list its members: {reason}{advice}")
    }

    /// Whether the node does not deny that there are other clusters.
    async fn may_be_federated(&mut self) -> anyhow::Result<bool> {
        let (status, body) = self.get("/clusters", credentials::authorization(), SETUP_TIMEOUT).await?;
        let clusters: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        Ok(!status.is_success() || clusters.as_object().is_none_or(|clusters| clusters.len() != 1))
    }

    async fn get(
        &mut self,
        path: &str,
        login: Option<String>,
        limit: Duration,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let mut request = Request::get(path);
        if let Some(login) = login {
            request = request.header("authorization", login);
        }
        let exchange = async {
            ensure!(self.connection.is_reusable().await, "the connection has closed");
            let response = self.connection.send(request.body(RequestBody::whole(Bytes::new()))?).await?;
            anyhow::Ok((response.status(), response.into_body().collect(RESPONSE_BYTES_MAX).await?))
        };
        let result = timeout(limit, exchange).await.unwrap_or_else(|late| Err(late.into()));
        result.with_context(|| format!("no HTTP response from {}", self.port.url()))
    }
}
