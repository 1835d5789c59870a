//! Redis and Valkey, alone, with replicas or as a cluster, and one process of Kvrocks.

use std::process::Command;

use anyhow::{Result, ensure};

use super::{Peer, Server, free_ports, wait_until_listening};
use crate::client::Client;
use crate::load::{Endpoint, SLOTS};
use crate::processes::{retry, wait_until};
use crate::protocol::Protocol;
use crate::setup::{Access, SMALL_CACHE_BYTES, Setup, Storage, Variant};

pub(super) fn start(server: &mut Server) -> Result<()> {
    let Setup { storage, nodes, access, variant } = server.setup;
    let all_ports = free_ports::<9>()?;
    let [primary, ..] = all_ports;
    let ports = Vec::from_iter(all_ports.into_iter().take(nodes));
    for (index, port) in ports.iter().copied().enumerate() {
        let folder = server.folder().join(format!("data-{index}"));
        std::fs::create_dir_all(&folder)?;
        let mut command = Command::new(&server.system.program);
        command
            .args(["--bind", "127.0.0.1", "--save", "", "--repl-diskless-sync-delay", "0", "--dir"])
            .arg(folder);
        command.args(["--appendonly", if storage.is_on_disk() { "yes" } else { "no" }]);
        command.args(["--appendfsync", if storage.is_synced() { "always" } else { "everysec" }]);
        if storage == Storage::SmallCache {
            command.args([
                "--maxmemory",
                &SMALL_CACHE_BYTES.to_string(),
                "--maxmemory-policy",
                "allkeys-lfu",
            ]);
        }
        if access == Access::BySlot {
            command.args(["--cluster-enabled", "yes"]);
        } else if port != primary {
            command.args(["--replicaof", "127.0.0.1", &primary.to_string()]);
        }
        if variant == Variant::Tls {
            let [certificate, key] = server.certify()?;
            command.args([
                "--tls-cert-file",
                &certificate,
                "--tls-key-file",
                &key,
                "--tls-auth-clients",
                "no",
            ]);
            server.spawn(command.args(["--port", "0", "--tls-port", &port.to_string()]))?;
            wait_until_listening(port)?;
        } else {
            server.spawn(command.args(["--port", &port.to_string()]))?;
            wait_until_loaded(port)?;
        }
    }
    if access == Access::BySlot {
        server.endpoint =
            Endpoint { slots: Some(form_cluster(&ports)?), ..Endpoint::local(Protocol::RESP, &ports) };
        return Ok(());
    }
    if nodes > 1 {
        // Only an acknowledged write shows that the replicas follow the primary.
        let replicas = (nodes - 1).to_string();
        let mut client = Client::connect(primary)?;
        client.ask(&["SET", "first", "1"])?;
        wait_until(|| Ok(client.text(&["WAIT", &replicas, "1000"])? == replicas))?;
    }
    let waits = access == Access::AllNodes || server.system.peer == Some(Peer::ValkeyWait);
    let protocol = Protocol::Redis { database: 0, replicas: u8::from(waits) };
    server.endpoint = Endpoint::local(protocol, &[primary]);
    Ok(())
}

pub(super) fn start_kvrocks(server: &mut Server) -> Result<()> {
    let [port] = free_ports()?;
    let mut command = Command::new(&server.system.program);
    command
        .args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir"])
        .arg(server.folder().join("data"));
    command
        .args(["--rocksdb.write_options.sync", if server.setup.storage.is_synced() { "yes" } else { "no" }]);
    server.spawn(&mut command)?;
    server.endpoint = Endpoint::local(Protocol::RESP, &[port]);
    wait_until_loaded(port)
}

fn wait_until_loaded(port: u16) -> Result<()> {
    wait_until(|| Client::connect(port)?.ask(&["DBSIZE"]))
}

fn form_cluster(ports: &[u16]) -> Result<Vec<u16>> {
    let addresses = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>();
    let mut line = vec!["--cluster", "create"];
    line.extend(addresses.iter().map(String::as_str));
    line.extend(["--cluster-replicas", "0", "--cluster-yes"]);
    xtask::tools::REDIS.install()?;
    xtask::shell::output("redis-cli", &line)?;
    let mut slots = Vec::new();
    for port in ports {
        slots = retry(|| slot_ports(*port))?;
        // A new primary knows all slots up to two seconds before it serves them.
        wait_until(|| Ok(Client::connect(*port)?.text(&["CLUSTER", "INFO"])?.contains("cluster_state:ok")))?;
    }
    Ok(slots)
}

/// The port for each slot of a cluster, as one of its nodes lists them.
pub(super) fn slot_ports(port: u16) -> Result<Vec<u16>> {
    let text = Client::connect(port)?.text(&["CLUSTER", "NODES"])?;
    let mut slots = vec![0; SLOTS];
    for line in text.lines() {
        let mut words = line.split(' ').skip(1);
        let address = words.next().and_then(|word| word.split('@').next()).unwrap_or_default();
        let port = crate::nodes::port(address)?;
        // After the flags, the master and four more fields come the ranges.
        for range in words.skip(6) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            if let (Ok(first), Ok(last)) = (first.parse::<usize>(), last.parse::<usize>()) {
                slots.iter_mut().take(last + 1).skip(first).for_each(|slot| *slot = port);
            }
        }
    }
    ensure!(!slots.contains(&0), "a slot has no node");
    Ok(slots)
}
