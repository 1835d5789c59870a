//! The cluster as Sentinel clients see it: one master, and the other nodes as its replicas.
//!
//! The master is the first ready node in the preference list of database 0, where the leadership of its shard also settles. No
//! election is needed: every node accepts writes, so two nodes that name different masters do no harm.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_model::{NodeId, PartitionId};
use slipring_node::{LocalChannels, Node};
use slipring_ring::Layout;
use tokio::sync::OnceCell;

use super::peers::{self, NoAnswer, Question};
use crate::slots::split_address;

/// The channel on which clients learn of a new master.
pub(crate) const SWITCH_CHANNEL: &[u8] = b"+switch-master";
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The most listed nodes. Some clients connect to each, and this node probes them.
const MEMBERS_MAX: usize = 7;

/// How a node supports the failover of Redis clients.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SentinelSettings {
    /// The name of the master.
    pub master_name: String,
    /// The port with [`View::Sentinel`](crate::View::Sentinel), if the node has one.
    pub port: Option<u16>,
    /// Whether that port names the nodes to clients without a login.
    pub is_anonymous: bool,
    /// Whether an element of `BLPOP` or `BRPOP` returns to its list if the reply may not have left the node.
    pub redelivers_pops: bool,
}

impl Default for SentinelSettings {
    fn default() -> Self {
        Self { master_name: "mymaster".to_owned(), port: None, is_anonymous: false, redelivers_pops: false }
    }
}

/// The fitness of a node as the master, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Health {
    Ready,
    /// It serves, but has not caught up, or does not reach every leader.
    Unready,
    #[default]
    Down,
}

/// What a node says of itself.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    health: Health,
    sentinel_port: Option<u16>,
}

pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) host: String,
    pub(crate) port: i64,
    pub(crate) sentinel_port: Option<u16>,
    pub(crate) health: Health,
}

/// The listed nodes at one moment. The master is down only if all are.
pub(crate) struct Topology {
    pub(crate) master: Member,
    pub(crate) replicas: Vec<Member>,
}

#[derive(Default)]
pub(crate) struct Sentinel {
    pub(crate) settings: OnceLock<SentinelSettings>,
    /// The channels of the Sentinel port.
    pub(crate) channels: LocalChannels,
    monitor: OnceCell<()>,
    state: Mutex<State>,
    /// The last message on [`SWITCH_CHANNEL`]. Subscribers read it while `state` is locked.
    announcement: Mutex<Option<Bytes>>,
}

#[derive(Default)]
struct State {
    reports: BTreeMap<NodeId, Report>,
    /// The host and the port of the last master.
    master: Option<String>,
}

impl Member {
    pub(crate) fn is_down(&self) -> bool {
        self.health == Health::Down
    }
}

impl Topology {
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        std::iter::once(&self.master).chain(&self.replicas)
    }
}

impl Sentinel {
    pub(crate) fn settings(&self) -> &SentinelSettings {
        static DEFAULT: LazyLock<SentinelSettings> = LazyLock::new(SentinelSettings::default);
        self.settings.get().unwrap_or(&DEFAULT)
    }

    pub(crate) fn own_report(&self, node: &Node) -> Report {
        let health = if *node.stopping().borrow() || !node.serves() {
            Health::Down
        } else if node.is_ready().is_ok() {
            Health::Ready
        } else {
            Health::Unready
        };
        Report { health, sentinel_port: self.settings().port }
    }

    /// Whether a message names the master, but is no announcement of this node. Clients would send their password to its address.
    pub(crate) fn is_forged(&self, message: &Bytes) -> bool {
        let first_word = message.trim_ascii_start().split(u8::is_ascii_whitespace).next().unwrap_or_default();
        first_word.eq_ignore_ascii_case(self.settings().master_name.as_bytes())
            && self.announcement.lock().as_ref() != Some(message)
    }

    /// The present topology, or `None` if no member advertises a Redis port.
    ///
    /// The first call starts the probes, so that a cluster without Sentinel clients pays nothing.
    pub(crate) async fn topology(self: &Arc<Self>, node: &Node) -> Option<Topology> {
        let start = || async {
            self.probe(node).await;
            slipring_tasks::spawn(monitor(Arc::downgrade(self), node.clone()));
        };
        self.monitor.get_or_init(start).await;
        self.review(node)
    }

    async fn probe(&self, node: &Node) {
        let listed = candidates(node, &node.layout());
        self.state.lock().reports.retain(|member, _| listed.contains(member));
        let mut asked = peers::reachable(node);
        asked.retain(|peer| listed.contains(peer));
        let mut answers = peers::ask(node, asked, &Question::Health);
        while let Some((peer, answer)) = answers.next().await {
            let mut state = self.state.lock();
            let report = state.reports.entry(peer).or_default();
            match answer {
                Ok(answer) => *report = answer,
                Err(NoAnswer::Failed) => report.health = Health::Down,
                // The question waits behind large messages. A peer that is really silent loses its connection.
                Err(NoAnswer::Late) => {}
            }
        }
    }

    /// Selects the master, and announces a change.
    fn review(&self, node: &Node) -> Option<Topology> {
        let mut state = self.state.lock();
        let layout = node.layout();
        let mut members = Vec::new();
        for id in candidates(node, &layout) {
            let report = state.reports.entry(id).or_default();
            if id == node.id() {
                *report = self.own_report(node);
            } else if !node.is_connected(id) {
                report.health = Health::Down;
            }
            let (host, port) = split_address(&layout.nodes().get(&id)?.addresses.redis);
            members.push(Member {
                id,
                host,
                port,
                sentinel_port: report.sentinel_port,
                health: report.health,
            });
        }
        members.sort_by_key(|member| member.health);
        let mut members = members.into_iter();
        let master = members.next()?;
        let address = format!("{} {}", master.host, master.port);
        if !master.is_down()
            && let Some(before) = state.master.replace(address.clone()).filter(|before| *before != address)
        {
            tracing::info!(master = %master.id.short(), "Sentinel clients get another master");
            self.announce(node, format!("{} {before} {address}", self.settings().master_name).into());
        }
        Some(Topology { master, replicas: members.collect() })
    }

    fn announce(&self, node: &Node, message: Bytes) {
        *self.announcement.lock() = Some(message.clone());
        self.channels.publish(SWITCH_CHANNEL.into(), message.clone());
        LocalChannels::of(node.channels()).publish(SWITCH_CHANNEL.into(), message);
    }
}

/// The nodes to list, in the order of preference.
fn candidates(node: &Node, layout: &Layout) -> Vec<NodeId> {
    let replicas = layout
        .bucket_of_database(0)
        .map(|bucket| layout.replicas(bucket, PartitionId(0)))
        .unwrap_or_default();
    let mut members: Vec<NodeId> = peers::members(layout).collect();
    members.sort_by_cached_key(|member| {
        let place = replicas.iter().position(|replica| replica.node == *member);
        (!node.is_connected(*member), place.unwrap_or(usize::MAX))
    });
    members.truncate(MEMBERS_MAX);
    members
}

async fn monitor(sentinel: Weak<Sentinel>, node: Node) {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let Some(sentinel) = sentinel.upgrade() else { return };
        sentinel.probe(&node).await;
        sentinel.review(&node);
    }
}
