//! Settings, and their sources in order of priority: flags, environment variables, a file, the calls of a program, defaults.
//!
//! Invariant: a setting that nobody has set leaves an embedded node as small and as closed as it can be.

pub(crate) mod announced;
mod embedding;
mod file;
#[cfg(feature = "http")]
mod http;
mod keys;
mod list;
mod network;
mod of_cluster;
mod profiles;
mod redis_conf;
#[cfg(feature = "redis")]
mod sentinel;
mod sources;
#[cfg(feature = "telemetry")]
mod telemetry;
mod values;
mod variables;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use slipring_model::bucket::{QuorumMode, ReadMode};
use slipring_model::{BucketPolicy, NodeId, copies, limits};
use slipring_node::security::{TlsFiles, read_small_text};
use slipring_node::{
    ClientLimits, ClusterSecret, MembershipSettings, SettingError, UserLimits, check_settings,
};
use slipring_ring::DATABASES_MAX;
use slipring_security::Secret;
use slipring_storage::DataDir;

use crate::machine_memory;
use crate::open_files::{self, Connections};

pub(crate) use embedding::Embedding;
pub use keys::read_key;
pub use list::{SETTINGS, Settings};
pub(crate) use redis_conf::RedisConf;
pub(crate) use sources::Sources;
pub use values::{Expected, Origin, Setting};
pub(crate) use variables::Environment;
pub use variables::{counts_if_empty, suggestion};

/// The name of the data directory, unless it is set.
const DATA_FOLDER: &str = "slipring-data";
/// The environment variable for the cluster key itself.
const KEY_VARIABLE: &str = "SLIPRING_CLUSTER_KEY";
/// The largest file with cluster keys.
const KEY_FILE_BYTES_MAX: usize = 16 * 1024;

/// The lowest memory limit and disk reserve.
const ROOM_BYTES_MIN: u64 = 1 << 20;
/// The longest name of a node. A whole id is longer.
const NAME_BYTES_MAX: usize = 63;
/// The default distance of the port for Redis Cluster clients from the port for Redis clients.
const CLUSTER_PORT_OFFSET: u16 = 100;
/// The longest TCP keepalive time of the system, and the longest idle timeout (one year).
const KEEPALIVE_SECONDS_MAX: u64 = 32_767;
const TIMEOUT_SECONDS_MAX: u64 = 365 * 24 * 3_600;
const SCRIPT_TIMEOUTS_MS: std::ops::RangeInclusive<u64> = 25..=limits::SCRIPT_TIMEOUT_MS_MAX;

fn bytes_of(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

impl Settings {
    /// Each setting with its value and its source.
    #[must_use]
    pub fn origins(&self) -> &[Origin] {
        &self.origins
    }

    /// Whether any source has set this setting.
    #[must_use]
    pub fn is_set(&self, name: &str) -> bool {
        self.source_of(name).is_some_and(|source| source != "default")
    }

    fn source_of(&self, name: &str) -> Option<&'static str> {
        self.origins.iter().find(|origin| origin.name == name).map(|origin| origin.source)
    }

    /// Adds the source to an error that concerns one setting.
    #[must_use]
    pub fn blame(&self, error: anyhow::Error) -> anyhow::Error {
        let name = error.downcast_ref::<SettingError>().map(SettingError::name);
        match self.origins.iter().find(|origin| Some(origin.name) == name && !origin.place.is_empty()) {
            Some(origin) => anyhow::anyhow!("{error:#} (set by {})", origin.place),
            None => error,
        }
    }

    /// The advice in an error: in flags for a command line, in methods for a program.
    pub(crate) fn advice<'a>(&self, flags: &'a str, methods: &'a str) -> &'a str {
        if self.embedding.is_command_line { flags } else { methods }
    }

    /// The settings of the node itself.
    pub(crate) fn node(&self) -> anyhow::Result<slipring_node::Settings> {
        Ok(slipring_node::Settings {
            request_timeout_ms: self.request_timeout_ms,
            hedge_ms: self.hedge_ms,
            exchange_interval_ms: self.exchange_interval_ms,
            sync_interval_ms: self.sync_interval_ms,
            expiry_interval_ms: self.expiry_interval_ms,
            scrub_interval_ms: self.scrub_interval_ms,
            background_share: self.background_share,
            partition_bits: self.partition_bits,
            zone: self.zone.clone(),
            weight: self.weight,
            spare: self.spare,
            as_new: self.as_new,
            follow: self.follow()?,
            membership: self.membership()?,
        })
    }

    /// The cap of background work. The default share is none, unless a source has set it.
    pub(crate) fn background_cap(&self) -> Option<u32> {
        self.is_set("background_share").then_some(self.background_share)
    }

    /// Whether this limit is a share of the machine if it is 0. A node that shares its process takes none unasked.
    fn takes_share(&self, name: &str) -> bool {
        self.embedding.is_command_line || self.is_set(name)
    }

    /// The memory limit of buckets in memory. An embedded node has one too, or its caches would never evict. 0 means no limit.
    pub(crate) fn bucket_memory_bytes(&self) -> u64 {
        match self.memory_limit.0 {
            0 => machine_memory::bytes().map_or(0, machine_memory::bucket_share),
            set => set,
        }
    }

    /// The memory for copies of hot records on disk. `None` keeps the small default of the engine.
    pub(crate) fn disk_cache_bytes(&self) -> Option<u64> {
        self.takes_share("disk_cache").then(|| match self.disk_cache.0 {
            0 => machine_memory::bytes().map_or(64 << 20, slipring_storage::record_cache_share),
            set => set,
        })
    }

    /// The key of an encrypted data directory, if the settings name one.
    ///
    /// # Errors
    /// Those of [`read_key`].
    pub fn disk_key(&self) -> anyhow::Result<Option<Secret>> {
        let file = &self.disk_key_file;
        (!file.as_os_str().is_empty()).then(|| read_key(file, "disk")).transpose()
    }

    /// The policy of the bucket `default`, if this node founds the cluster.
    pub(crate) fn default_policy(&self) -> anyhow::Result<BucketPolicy> {
        let implies_quorums = self.default_quorum == "sloppy" && !self.is_set("default_preset");
        let preset = if implies_quorums { "durable" } else { &self.default_preset };
        let policy = BucketPolicy::preset(preset).with_context(|| {
            SettingError::of_value(
                "default_preset",
                preset,
                "must be strong or durable, or else cache or everywhere",
            )
        })?;
        match self.default_quorum.as_str() {
            "strict" => Ok(policy),
            "sloppy" if preset == "durable" => Ok(policy.with_quorum_mode(QuorumMode::Sloppy)),
            // The operator has chosen another preset than the profile's.
            "sloppy" if self.source_of("default_quorum") == Some("profile") => Ok(policy),
            "sloppy" => {
                bail!(SettingError::of_value("default_quorum", "sloppy", "needs default_preset = durable"))
            }
            other => bail!(SettingError::of_value("default_quorum", other, "must be strict or sloppy")),
        }
    }

    /// Gives the policy of the bucket `default` leases, if they are set.
    pub(crate) fn with_reads(&self, policy: BucketPolicy) -> anyhow::Result<BucketPolicy> {
        if !self.lease_reads {
            return Ok(policy);
        }
        if !policy.is_strong() {
            let problem = "needs strong databases: set default_preset = strong";
            bail!(SettingError::of_value("lease_reads", "true", problem));
        }
        Ok(policy.with_reads(ReadMode::Lease))
    }

    /// Gives the policy of the bucket `default` the size limit of a Redis configuration. The other databases copy it.
    pub(crate) fn with_size_limit(&self, policy: BucketPolicy) -> anyhow::Result<BucketPolicy> {
        let Some(limit) = self.redis_conf.size_limit.filter(|_| policy.is_strong()) else {
            return Ok(policy);
        };
        let policy = policy.with_size_limit(limit);
        policy.validate()?;
        Ok(policy)
    }

    /// The copies of the bucket `cache`, if they are set and this node founds the cluster.
    pub(crate) fn cache_replicas(&self) -> anyhow::Result<Option<u8>> {
        match copies::parse(&self.cache_replicas) {
            Ok(replicas @ (1..=limits::REPLICAS_MAX | copies::ON_ALL_NODES)) => Ok(Some(replicas)),
            _ if self.cache_replicas.is_empty() => Ok(None),
            _ => bail!(SettingError::of_value(
                "cache_replicas",
                format_args!("{}", self.cache_replicas),
                format!("must be 1 to {}, or all", limits::REPLICAS_MAX)
            )),
        }
    }

    fn follow(&self) -> anyhow::Result<Option<NodeId>> {
        if self.follow.is_empty() {
            return Ok(None);
        }
        let id = self.follow.parse().map_err(|error| {
            SettingError::of_value(
                "follow",
                &self.follow,
                format!("must be the full id of a node, as slipring status gives it: {error}"),
            )
        })?;
        Ok(Some(id))
    }

    /// The limits for clients, with `connections` on the ports.
    pub(crate) fn clients(&self, connections: Connections) -> ClientLimits {
        let machine = machine_memory::bytes().filter(|_| self.takes_share("clients_memory"));
        let share = machine.map(machine_memory::clients_share);
        let memory_bytes = match self.clients_memory.0 {
            0 => share.map_or(limits::CLIENT_MEMORY_BYTES_DEFAULT, bytes_of),
            bytes => bytes_of(bytes),
        };
        ClientLimits {
            memory_bytes,
            redis_connections: connections.redis,
            http_connections: connections.http,
            keepalive: seconds(self.tcp_keepalive_s),
            redis_silence: seconds(self.redis_timeout_s),
            connection_rate: Some(self.connection_rate).filter(|max| *max > 0),
            user: UserLimits {
                connections: Some(self.user_connections).filter(|max| *max > 0),
                per_second: Some(self.user_rate).filter(|max| *max > 0),
                memory_bytes: Some(bytes_of(self.user_memory.0)).filter(|max| *max > 0),
            },
        }
    }

    /// Checks that a node has used the data directory. Changes nothing there.
    ///
    /// # Errors
    /// No node has.
    pub fn check_used(&self) -> anyhow::Result<()> {
        let place = self.data.display();
        if !self.data.is_dir() {
            bail!("there is no data directory at {place}; set the right one with --data");
        }
        if !DataDir::is_used(&self.data) {
            bail!("{place} is not the data directory of a node; set the right one with --data");
        }
        Ok(())
    }

    fn membership(&self) -> anyhow::Result<MembershipSettings> {
        let preset = match self.membership.as_str() {
            "lan" => MembershipSettings::lan(),
            "wan" => MembershipSettings::wan(),
            "local" => MembershipSettings::local(),
            other => bail!(SettingError::of_value("membership", other, "must be lan, wan or local")),
        };
        let or_preset = |own: u64, preset: u64| if own == 0 { preset } else { own };
        Ok(MembershipSettings {
            probe_interval_ms: or_preset(self.probe_interval_ms, preset.probe_interval_ms),
            probe_timeout_ms: or_preset(self.probe_timeout_ms, preset.probe_timeout_ms),
            gossip_interval_ms: or_preset(self.gossip_interval_ms, preset.gossip_interval_ms),
            gossip_fanout: or_preset(self.gossip_fanout, preset.gossip_fanout),
            ..preset
        })
    }

    /// The files for TLS on the client ports, if it is on.
    pub(crate) fn tls_files(&self) -> anyhow::Result<Option<TlsFiles>> {
        let set = |path: &Path| Some(path.to_owned()).filter(|path| !path.as_os_str().is_empty());
        let client_authorities = set(&self.tls_client_ca);
        match (set(&self.tls_cert), set(&self.tls_key)) {
            _ if !["required", "optional", "auto"].contains(&self.tls.as_str()) => {
                bail!(SettingError::of_value("tls", &self.tls, "must be required, optional or auto"))
            }
            (None, None) if client_authorities.is_none() && self.is_tls_automatic() => Ok(None),
            _ if self.is_tls_automatic() => {
                bail!(
                    "with tls = \"auto\", the cluster issues the certificate: remove tls_cert, tls_key and tls_client_ca"
                )
            }
            (Some(certificate), Some(key)) => Ok(Some(TlsFiles { certificate, key, client_authorities })),
            (None, None) if client_authorities.is_none() && self.tls == "required" => Ok(None),
            _ => bail!("TLS needs both tls_cert and tls_key"),
        }
    }

    /// Whether the cluster issues the certificate for the client ports.
    pub(crate) fn is_tls_automatic(&self) -> bool {
        self.tls == "auto"
    }

    /// Whether the client ports serve only clients with TLS.
    ///
    /// # Errors
    /// The settings of TLS contradict each other.
    pub fn requires_tls(&self) -> anyhow::Result<bool> {
        Ok(self.tls_files()?.is_some() && self.tls == "required" || self.is_tls_automatic())
    }

    /// The cluster key, if one is set. The setting itself contains only the path of its file, so no command prints the
    /// key.
    pub(crate) fn cluster_secret(&self) -> anyhow::Result<Option<ClusterSecret>> {
        let variable = self.embedding.environment.get(KEY_VARIABLE).filter(|text| !text.is_empty());
        let is_in_file = !self.cluster_key_file.as_os_str().is_empty();
        let (text, place) = match variable {
            Some(_) if is_in_file => bail!(
                "the cluster key is set twice: in {KEY_VARIABLE} and in cluster_key_file; remove one of them"
            ),
            Some(text) => (text, KEY_VARIABLE.to_owned()),
            None if is_in_file => {
                let place = self.cluster_key_file.display().to_string();
                let text = read_small_text(&self.cluster_key_file, KEY_FILE_BYTES_MAX);
                (text.with_context(|| format!("cannot read the cluster key file {place}"))?, place)
            }
            None => return Ok(None),
        };
        ClusterSecret::new(&text).map(Some).with_context(|| place)
    }

    fn validate(&self) -> anyhow::Result<()> {
        self.check_features()?;
        self.check_folder()?;
        self.check_ports()?;
        check_settings(&self.node()?)?;
        if !(open_files::CLIENTS_MIN..=limits::CONNECTIONS_MAX).contains(&self.connections) {
            let (least, most) = (open_files::CLIENTS_MIN, limits::CONNECTIONS_MAX);
            bail!(SettingError::of_value(
                "connections",
                self.connections,
                format!("must be {least} to {most}")
            ));
        }
        for (name, seconds, most) in [
            ("tcp_keepalive_s", self.tcp_keepalive_s, KEEPALIVE_SECONDS_MAX),
            ("redis_timeout_s", self.redis_timeout_s, TIMEOUT_SECONDS_MAX),
        ] {
            if seconds > most {
                bail!(SettingError::of_value(name, seconds, format!("must be 0 to {most}")));
            }
        }
        if !SCRIPT_TIMEOUTS_MS.contains(&self.script_timeout_ms) {
            bail!(SettingError::of_value(
                "script_timeout_ms",
                self.script_timeout_ms,
                format!("must lie in {SCRIPT_TIMEOUTS_MS:?}")
            ));
        }
        let least = limits::CLIENT_MEMORY_BYTES_MIN;
        if self.clients_memory.0 != 0 && bytes_of(self.clients_memory.0) < least {
            bail!(SettingError::of_value(
                "clients_memory",
                format_args!("{}", self.clients_memory),
                format!("must be at least {least} (64MiB), or 0")
            ));
        }
        let sizes = [
            ("memory_limit", self.memory_limit),
            ("disk_cache", self.disk_cache),
            ("disk_reserve", self.disk_reserve),
        ];
        for (name, size) in sizes {
            if (1..ROOM_BYTES_MIN).contains(&size.0) {
                bail!(SettingError::of_value(
                    name,
                    format_args!("{size}"),
                    format!("must be at least {ROOM_BYTES_MIN} (1MiB), or 0")
                ));
            }
        }
        self.of_cluster()?;
        if !is_name(&self.name) {
            bail!(SettingError::of_value(
                "name",
                &self.name,
                format!("must have at most {NAME_BYTES_MAX} letters, digits, dots, hyphens and underscores")
            ));
        }
        self.check_exposure()?;
        self.check_expected()?;
        announced::check(self)?;
        self.default_policy()?;
        self.cache_replicas()?;
        profiles::check(&self.profile)?;
        if self.databases > DATABASES_MAX {
            bail!(SettingError::of_value(
                "databases",
                self.databases,
                format!("must be at most {DATABASES_MAX}")
            ));
        }
        self.tls_files()?;
        #[cfg(feature = "http")]
        self.check_http()?;
        #[cfg(feature = "redis")]
        self.sentinel(self.sentinel_port.0)?;
        #[cfg(feature = "telemetry")]
        self.collector()?;
        self.redis_conf.check(self)?;
        match self.transport.as_str() {
            "libp2p" if !cfg!(feature = "libp2p") => {
                bail!(SettingError::of_value(
                    "transport",
                    "libp2p",
                    self.advice(
                        "is not in this build: use a package, or build with --features libp2p",
                        "needs the feature `libp2p`"
                    )
                ))
            }
            "tcp" | "libp2p" => {}
            other => bail!(SettingError::of_value("transport", other, "must be tcp or libp2p")),
        }
        if !["text", "json"].contains(&self.log_format.as_str()) {
            bail!(SettingError::of_value("log_format", &self.log_format, "must be text or json"));
        }
        Ok(())
    }
}

/// A duration setting, or `None` if it is 0.
fn seconds(set: u64) -> Option<Duration> {
    (set > 0).then(|| Duration::from_secs(set))
}

/// Whether a node may have this name.
fn is_name(name: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    name.len() <= NAME_BYTES_MAX && name.chars().all(is_allowed)
}

#[cfg(all(test, feature = "http", feature = "toml"))]
mod tests;
