//! Slipring's nodes and bucket for each setup.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use xtask::shell::output;
use xtask::tools;

use super::Server;
use super::redis::slot_ports;
use crate::client::Client;
use crate::confined::Group;
use crate::distance::slow_syncs;
use crate::distant_target::DistantTarget;
use crate::grpc::Service;
use crate::load::Endpoint;
use crate::nodes::{self, Node};
use crate::processes::{retry, wait_until};
use crate::protocol::Protocol;
use crate::regions::{Region, ZONE_SYNC, start_federation, start_in_zone};
use crate::s3::Bucket;
use crate::setup::{Access, SMALL_CACHE_BYTES, Storage, Variant};

/// The bucket of setups that no built-in bucket fits.
const BUCKET: &str = "bench";
const GROWN_SHARDS: u8 = 64;
/// The round trip to the target of [`Variant::DistantTarget`].
const ARCHIVE_ROUND_TRIP: Duration = Duration::from_millis(150);
const KV: Service =
    Service { get: "/slipring.v1.Kv/Get", set: "/slipring.v1.Kv/Put", bucket: Some("default") };

/// These settings make counts repeatable: one thread for requests, no hedged reads, and no background work that depends on time.
const CALLGRIND: [&str; 17] = [
    "SLIPRING_WORKERS=1",
    "SLIPRING_REQUEST_TIMEOUT_MS=60000",
    "SLIPRING_HEDGE_MS=60000",
    "SLIPRING_EXCHANGE_INTERVAL_MS=3600000",
    "SLIPRING_EXPIRY_INTERVAL_MS=3600000",
    "SLIPRING_MEMBERSHIP=wan",
    "valgrind",
    "--quiet",
    "--tool=callgrind",
    "--instr-atstart=no",
    "--compress-strings=no",
    "--fair-sched=yes",
    // No setting slows the ticks of the layout group, the search for leftovers of moves, or the scans of a shard's leader.
    // They are most of the background work, and the scans come in bursts, so the count pauses inside them. These options
    // disable the count elsewhere, unless the last one follows them.
    "--toggle-collect=<openraft::core::raft_core::RaftCore*>::main::{closure#0}",
    "--toggle-collect=*HeldPartitions>::leftovers",
    "--toggle-collect=*ShardState>::brief_page",
    "--toggle-collect=*pages::checksum_of",
    "--collect-atstart=yes",
];

pub(super) fn start(server: &mut Server) -> Result<()> {
    if server.setup.variant == Variant::Embedded {
        return Ok(());
    }
    let count = server.setup.nodes;
    if matches!(server.setup.variant, Variant::Federation | Variant::Proxied) {
        let program = command_line(server)?;
        let folder = server.folder.path();
        server.regions = match server.setup.variant {
            Variant::Federation => start_federation(&program, folder, count, &mut server.processes)?,
            _ => vec![Region::start(&program, folder, 0, count, &mut server.processes)?],
        };
        return Ok(());
    }
    for _ in 0..count {
        server.add_node()?;
    }
    if count > 1 {
        nodes::wait_until_settled(&server.nodes)?;
    }
    let resp = Protocol::Redis { database: prepare_bucket(server)?, replicas: 0 };
    let on_all = |protocol, port: fn(&Node) -> u16| {
        Endpoint::local(protocol, &Vec::from_iter(server.nodes.iter().map(port)))
    };
    match server.setup.access {
        Access::FirstNode => server.endpoint = Endpoint::local(resp, &[server.first_node()?.redis.port()]),
        Access::Leader => {
            let addresses = vec![nodes::wait_for_lasting_leader(&server.nodes)?.redis];
            server.endpoint = Endpoint { protocol: resp, addresses, slots: None };
        }
        Access::AllNodes => server.endpoint = on_all(resp, |node| node.redis.port()),
        Access::Http => {
            server.endpoint = on_all(Protocol::Http { bucket: "default" }, |node| node.http.port())
        }
        Access::Grpc => server.endpoint = on_all(Protocol::Grpc(&KV), |node| node.http.port()),
        Access::BySlot => {
            if !matches!(server.setup.storage, Storage::Sharded(_) | Storage::Grown) {
                server.command(&["bucket", "set", "default", "--replicas", "1", "--force", "--wait"])?;
            }
            server.endpoint = on_all(resp, |node| node.redis_cluster.port());
            server.endpoint.slots = Some(retry(|| slot_ports(server.endpoint.first()?.port()))?);
        }
        Access::S3 => server.s3_bucket = Some(create_s3_bucket(server)?),
    }
    Ok(())
}

impl Server {
    /// Starts a node of Slipring, which joins the others.
    pub(crate) fn add_node(&mut self) -> Result<()> {
        let program = command_line(self)?;
        let mut flags = Vec::new();
        if let Some(seed) = self.nodes.first() {
            flags.extend(["--join", &seed.peer]);
        }
        match self.setup.storage {
            Storage::Unchosen => {}
            Storage::Strong => flags.extend(["--default-preset", "strong"]),
            Storage::LeasedStrong => flags.extend(["--default-preset", "strong", "--lease-reads"]),
            _ => flags.extend(["--default-preset", "durable", "--databases", "0"]),
        }
        if self.setup.access == Access::S3 {
            flags.extend(["--s3-port", "0"]);
        }
        let start = if self.setup.variant == Variant::Zones { start_in_zone } else { nodes::start };
        let node = start(&program, self.folder.path(), self.nodes.len() + 1, &flags, &mut self.processes)?;
        self.nodes.push(node);
        Ok(())
    }

    pub(crate) fn first_node(&self) -> Result<&Node> {
        self.nodes.first().context("this system has no node of Slipring")
    }

    /// Runs a client command of Slipring on the first node. Returns its output.
    pub(crate) fn command(&self, arguments: &[&str]) -> Result<String> {
        output(&self.system.program, &[arguments, &["--node", &self.first_node()?.url()]].concat())
    }

    /// Returns the number of the bucket when all nodes know it.
    pub(crate) fn create_bucket(&self, name: &str, preset: &str, settings: &[&str]) -> Result<u16> {
        let mut line = vec!["bucket", "create", name, "--json", "--preset", preset];
        line.extend(settings.iter().flat_map(|setting| ["--set", setting]));
        let bucket: Value = serde_json::from_str(&self.command(&line)?)?;
        for node in &self.nodes {
            wait_until(|| Ok(nodes::bucket(node, name).is_ok()))?;
        }
        Ok(bucket.get("number").and_then(Value::as_u64).context("a bucket has a number")?.try_into()?)
    }

    /// Waits until each shard of a strong bucket has a leader and all its voters.
    pub(crate) fn wait_for_voters(&self, bucket: &str, shards: u8) -> Result<()> {
        for node in &self.nodes {
            wait_until(|| nodes::has_all_voters(node, bucket, shards, self.nodes.len().min(3)))?;
        }
        Ok(())
    }
}

/// Prepares what the variant needs. Returns the words that run a node, of which the binary is the last.
fn command_line(server: &mut Server) -> Result<Vec<String>> {
    let mut words = vec!["env".to_owned()];
    words.extend_from_slice(&server.system.variables);
    match server.setup.variant {
        Variant::Plain | Variant::Proxied | Variant::Federation | Variant::Embedded => {}
        Variant::Zones => words.extend(slow_syncs(server.folder(), ZONE_SYNC)?),
        Variant::DistantTarget => {
            let variables = DistantTarget::start(ARCHIVE_ROUND_TRIP)?.variables();
            words.extend(variables.map(|(name, value)| format!("{name}={value}")));
        }
        Variant::Tls => {
            let [certificate, key] = server.certify()?;
            words.push(format!("SLIPRING_TLS_CERT={certificate}"));
            words.push(format!("SLIPRING_TLS_KEY={key}"));
        }
        Variant::DiskKey => {
            let key = format!("{}/disk.key", server.folder().display());
            output("openssl", &["rand", "-base64", "-out", &key, "32"])?;
            words.push(format!("SLIPRING_DISK_KEY_FILE={key}"));
        }
        Variant::Callgrind => {
            tools::VALGRIND.install()?;
            let dumps = server.folder().join("callgrind");
            std::fs::create_dir_all(&dumps)?;
            words.extend(CALLGRIND.map(str::to_owned));
            words.push(format!("--callgrind-out-file={}/%p", dumps.display()));
        }
        Variant::Confined { bytes } => words.extend(server.group.insert(Group::create(bytes)?).wrapper()),
    }
    words.push(server.system.program.clone());
    Ok(words)
}

/// Returns the argument of `SELECT`.
fn prepare_bucket(server: &Server) -> Result<u16> {
    match server.setup.storage {
        Storage::Unchosen => {
            if server.nodes.len() > 1 {
                server.command(&["ok-to-stop", "--wait"])?;
            }
            server.processes.wait_until_quiet().map(|()| 0)
        }
        Storage::Quorum => {
            // Its peer does not sync each write either.
            if nodes::http(server.first_node()?.http, "/v1/buckets/default")?.contains("fsync") {
                server.command(&[
                    "bucket",
                    "convert",
                    "default",
                    "--set",
                    "durability=buffered",
                    "--wait",
                ])?;
            }
            Ok(0)
        }
        Storage::Cache => Ok(1),
        Storage::Strong | Storage::LeasedStrong => server.wait_for_voters("default", 1).map(|()| 0),
        Storage::Memory => server.create_bucket(BUCKET, "durable", &["engine=memory", "durability=none"]),
        Storage::SmallCache => {
            server.create_bucket(BUCKET, "cache", &[&format!("max_bytes={SMALL_CACHE_BYTES}")])
        }
        Storage::SmallStrong => {
            let limit = format!("max_bytes={SMALL_CACHE_BYTES}");
            let number = server.create_bucket(BUCKET, "strong", &[&limit, "eviction=allkeys-lru"])?;
            server.wait_for_voters(BUCKET, 1)?;
            Ok(number)
        }
        Storage::SloppyQuorum => {
            server.create_bucket(BUCKET, "durable", &["quorum=sloppy", "durability=buffered"])
        }
        Storage::SyncedQuorum => server.create_bucket(BUCKET, "durable", &["durability=fsync"]),
        Storage::Sharded(shards) => convert_to_shards(server, shards).map(|()| 0),
        Storage::Grown => grow(server).map(|()| 0),
    }
}

fn convert_to_shards(server: &Server, shards: u8) -> Result<()> {
    let setting = format!("shards={shards}");
    server.command(&["bucket", "convert", "default", "--preset", "strong", "--set", &setting, "--wait"])?;
    server.wait_for_voters("default", shards)
}

/// One split is enough for the placement of a grown bucket.
fn grow(server: &Server) -> Result<()> {
    convert_to_shards(server, GROWN_SHARDS / 2)?;
    server.command(&["bucket", "set", "default", "--set", "shards=auto", "--set", "shard_bytes=4096"])?;
    let mut client = Client::connect_to(server.first_node()?.redis)?;
    client.run_lines((0..2_000).map(|key| format!("SET early:{key} {}", "x".repeat(100))))?;
    server.wait_for_voters("default", GROWN_SHARDS)?;
    nodes::wait_until_over(|| nodes::is_at_rest(&server.nodes, "default"))?;
    server.wait_for_voters("default", GROWN_SHARDS)
}

fn create_s3_bucket(server: &Server) -> Result<Bucket> {
    let key: Value = serde_json::from_str(&server.command(&["user", "key", "default", "--json"])?)?;
    let field = |name| key.get(name).and_then(Value::as_str).context("the command prints the key");
    let address = server.first_node()?.s3.as_deref().context("the node serves no S3")?;
    let bucket = Bucket::new(address, field("access_key_id")?, field("secret_access_key")?)?;
    bucket.create()?;
    Ok(bucket)
}
