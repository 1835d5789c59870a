//! Keeps a node on loopback out of a cluster on other machines, which would give it data and never reach it.
//!
//! An operator that sets `--advertise` may have a tunnel, so that address is never refused.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::anyhow;
use futures::future::BoxFuture;
use slipring_discovery::Discovery;
use slipring_node::Remains;
use slipring_ring::NodeState;
use slipring_storage::MetaStore;
use slipring_tasks::join_all;
use tokio::sync::watch;

use crate::settings::Settings;

/// The time limit for the lookup of a name.
const LOOKUP_TIME: Duration = Duration::from_secs(2);

/// The sources of a node. While a node on loopback joins, they withhold addresses of other machines.
pub(crate) struct GuardedSources {
    sources: Arc<dyn Discovery>,
    is_checking: AtomicBool,
    is_command_line: bool,
    refusal: watch::Sender<Option<String>>,
}

/// Refuses the start of a member on loopback, if another member is on another machine.
pub(crate) async fn check_member(settings: &Settings, meta: &MetaStore) -> anyhow::Result<()> {
    // The start itself reports a layout that cannot be read.
    let Some(Ok(Remains { node, layout, .. })) = announces_loopback(settings).then(|| Remains::read(meta))
    else {
        return Ok(());
    };
    let others =
        layout.nodes().iter().filter(|(id, entry)| **id != node && entry.role.state != NodeState::Lost);
    let addresses: Vec<String> = others.map(|(_, entry)| entry.addresses.peer.clone()).collect();
    refusal(&addresses, settings.embedding.is_command_line)
        .await
        .map_or(Ok(()), |refusal| Err(anyhow!(refusal)))
}

impl GuardedSources {
    pub(crate) fn new(sources: Arc<dyn Discovery>, settings: &Settings, is_member: bool) -> Arc<Self> {
        let is_checking = AtomicBool::new(announces_loopback(settings) && !is_member);
        let is_command_line = settings.embedding.is_command_line;
        Arc::new(Self { sources, is_checking, is_command_line, refusal: watch::Sender::new(None) })
    }

    /// Waits until a source names another machine.
    pub(crate) async fn refused(&self) -> anyhow::Error {
        let refusal =
            self.refusal.subscribe().wait_for(Option::is_some).await.ok().and_then(|found| found.clone());
        anyhow!(refusal.unwrap_or_default())
    }

    /// Ends the checks, because the node is a member.
    pub(crate) fn joined(&self) {
        self.is_checking.store(false, Ordering::Relaxed);
    }
}

impl Discovery for GuardedSources {
    fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    fn candidates(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async {
            let addresses = self.sources.candidates().await;
            if self.is_checking.load(Ordering::Relaxed)
                && let Some(refusal) = refusal(&addresses, self.is_command_line).await
            {
                self.refusal.send_replace(Some(refusal));
                // With an empty list, a node with `--found` would found a second cluster.
                return std::future::pending().await;
            }
            addresses
        })
    }

    fn places(&self) -> Vec<String> {
        self.sources.places()
    }

    fn announce(&self, address: &str) {
        self.sources.announce(address);
    }

    fn withdraw(&self) -> BoxFuture<'_, ()> {
        self.sources.withdraw()
    }
}

fn announces_loopback(settings: &Settings) -> bool {
    settings.bind.is_loopback() && settings.advertise.is_empty() && !settings.embedding.has_own_transport
}

/// The error, if one of the addresses belongs to another machine.
async fn refusal(addresses: &[String], is_command_line: bool) -> Option<String> {
    let found =
        join_all(addresses.iter().map(|address| async move { Some((address, way_to(address).await?)) }))
            .await;
    let (address, own) = found.into_iter().flatten().next()?;
    let advice = match is_command_line {
        true => format!(
            "start it with --bind {own} --tls auto, or with --bind {own} --insecure if you trust the whole network; behind a \
             tunnel, set --advertise"
        ),
        false => format!("call `Builder::listen` with {own}; behind a tunnel, call `Builder::advertise`"),
    };
    Some(format!(
        "this node listens on loopback, so the node at {address} on another machine cannot reach it; {advice}"
    ))
}

/// The address from which this machine reaches another one. `None` for this machine, and if there is no route.
async fn way_to(address: &str) -> Option<IpAddr> {
    let targets = tokio::time::timeout(LOOKUP_TIME, tokio::net::lookup_host(address)).await.ok()?.ok()?;
    let mut way = None;
    for target in targets {
        let any: IpAddr =
            if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        // The system chooses the route of a UDP socket without sending anything.
        let own = UdpSocket::bind((any, 0))
            .and_then(|socket| socket.connect(target).and_then(|()| socket.local_addr()));
        match own.map(|own| own.ip()) {
            Ok(own) if own.is_loopback() || own == target.ip() => return None,
            own => way = way.or(own.ok()),
        }
    }
    way
}
