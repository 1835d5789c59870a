//! Settings, and their sources in order of priority: flags, environment variables, a TOML file, defaults.

mod sources;
mod telemetry;

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use serde::{Deserialize, Serialize};
use slipring_http::HostName;
use slipring_model::{NodeId, limits};
use slipring_node::security::{TlsFiles, read_small_text};
use slipring_node::{ClientLimits, ClusterSecret, MembershipSettings, UserLimits};
use slipring_storage::DataDir;
use slipring_telemetry::{Collector, INTERVALS_MS, SHARES};

use crate::announced;
use crate::byte_size::ByteSize;
use crate::machine_memory;
use crate::open_files::{self, Connections};

pub(crate) use sources::{Origin, Place, Sources};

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

macro_rules! settings {
    ($($(#[doc = $doc:literal])+ $(#[arg($($arg:tt)+)])? $name:ident : $type:ty = $default:expr, $env:literal;)+) => {
        /// The settings from one source. Absent if the source does not contain them.
        #[derive(Args, Clone, Debug, Default, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub(crate) struct Layer {
            $($(#[doc = $doc])+ #[arg(long, env = $env $(, $($arg)+)?)] #[serde(default)] pub(crate) $name: Option<$type>,)+
        }

        /// The effective settings.
        #[derive(Clone, Debug, Serialize)]
        pub(crate) struct Settings {
            $(pub(crate) $name: $type,)+
        }

        impl Layer {
            /// Merges this layer, `file` and the defaults, in this order of priority. Also returns the origin of each
            /// setting.
            fn resolve(self, file: Layer, matches: &ArgMatches) -> (Settings, Vec<Origin>) {
                let mut origins = Vec::new();
                let settings = Settings {
                    $($name: {
                        let source = match (&self.$name, &file.$name) {
                            (Some(_), _) if matches.value_source(stringify!($name)) == Some(ValueSource::EnvVariable) => {
                                $env
                            }
                            (Some(_), _) => "flag",
                            (None, Some(_)) => "file",
                            (None, None) => "default",
                        };
                        let value: $type = self.$name.or(file.$name).unwrap_or_else(|| $default);
                        let shown = serde_json::to_value(&value).expect("settings are plain data");
                        let help = concat!($($doc),+).trim();
                        origins.push(Origin { name: stringify!($name), value: shown, source, help });
                        value
                    },)+
                };
                (settings, origins)
            }
        }
    };
}

settings! {
    /// The node's data directory. It contains the node's identity: never copy it, and never use it for two nodes.
    data: PathBuf = PathBuf::from("slipring-data"), "SLIPRING_DATA";
    /// A name for the node. Commands accept it in place of the node's id, if no other node has the same name. Also read
    /// from NODE_NAME.
    name: String = String::new(), "SLIPRING_NAME";
    /// A member of the cluster to join, as host:port, or a source of addresses such as dns://name:port. May be
    /// repeated. Without it, the node founds a new cluster. If the data directory belongs to a cluster, the node
    /// returns to that cluster. Also read from PEER.
    join: Vec<String> = Vec::new(), "SLIPRING_JOIN";
    /// Found a cluster even with --join, unless one of the nodes there is a member of a cluster. Has no effect if the
    /// data directory belongs to a cluster.
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    found: bool = false, "SLIPRING_FOUND";
    /// Join as a new member, even if the cluster has a member with this node's address. That member may be the same
    /// machine before it lost its data directory.
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    as_new: bool = false, "SLIPRING_AS_NEW";
    /// With an empty data directory, take the place of the member with this node's peer address: its zone, weight and
    /// partitions. The node waits as a spare while that member answers, or while its loss could cost data. Has no effect
    /// with --spare or --as-new.
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    replace_self: bool = false, "SLIPRING_REPLACE_SELF";
    /// The full id of the node on which slipring recover was run. Needed only if that node joined while this one was
    /// stopped: this node then accepts the layout from it. Needed for one start only.
    follow: String = String::new(), "SLIPRING_FOLLOW";
    /// The token with which the node joins, as `slipring token create` prints it. Nodes that found a cluster together need
    /// the same one, from `slipring token create --founding`. Nodes on loopback need none. Has no effect if the data directory
    /// belongs to a cluster.
    token: TokenText = TokenText::default(), "SLIPRING_TOKEN";
    /// A file with the token. Other users of the machine can see the arguments of a process, but not the file.
    token_file: PathBuf = PathBuf::new(), "SLIPRING_TOKEN_FILE";
    /// The number of nodes that start together, the same on all of them. When that many nodes have found each other
    /// through --join, one founds a cluster and the others join it. Has no effect if the node belongs to a cluster.
    expect: Expected = Expected::default(), "SLIPRING_EXPECT";
    /// A source at which this node registers its address without joining, such as etcd://host:port/prefix. May be
    /// repeated.
    announce: Vec<String> = Vec::new(), "SLIPRING_ANNOUNCE";
    /// The address to listen on. Any address but loopback needs TLS and a user with a password, or --insecure. All addresses (0.0.0.0 or ::) also need
    /// --advertise.
    bind: String = "127.0.0.1".to_owned(), "SLIPRING_BIND";
    /// Accept connections from other machines, even without encryption or passwords.
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    insecure: bool = false, "SLIPRING_INSECURE";
    /// A file with the first password of the user default. It has no effect once the cluster requires a login.
    initial_password_file: PathBuf = PathBuf::new(), "SLIPRING_INITIAL_PASSWORD_FILE";
    /// A file with the certificate for the client ports, followed by those of its issuers (PEM). The node then needs TLS
    /// from all clients. It reads a changed file again.
    tls_cert: PathBuf = PathBuf::new(), "SLIPRING_TLS_CERT";
    /// A file with the private key of the certificate (PEM).
    tls_key: PathBuf = PathBuf::new(), "SLIPRING_TLS_KEY";
    /// A file with certificates of authorities (PEM). Clients then need a certificate from one of them.
    tls_client_ca: PathBuf = PathBuf::new(), "SLIPRING_TLS_CLIENT_CA";
    /// Whether clients need TLS if the node has a certificate: required or optional. With auto, clients need TLS, and the
    /// cluster issues the certificate; clients check it with the file client-authority.pem in the data directory.
    tls: String = "required".to_owned(), "SLIPRING_TLS";
    /// The port for Redis clients. 0 selects a free port. Also read from PORT.
    redis_port: u16 = 6379, "SLIPRING_REDIS_PORT";
    /// The port for Redis Cluster clients, which see the node as part of a Redis Cluster. 0 selects a free port. By
    /// default the port for Redis clients plus 100.
    redis_cluster_port: ClusterPort = ClusterPort::default(), "SLIPRING_REDIS_CLUSTER_PORT";
    /// The port for HTTP and gRPC clients. 0 selects a free port. Also read from HTTP_PORT.
    http_port: u16 = 7379, "SLIPRING_HTTP_PORT";
    /// The port for other nodes. 0 selects a free port.
    peer_port: u16 = 7946, "SLIPRING_PEER_PORT";
    /// The address for other nodes (host:port), if it differs from the one that the node listens on. Clients get the
    /// same host, unless --advertise-redis or --advertise-http is set.
    advertise: String = String::new(), "SLIPRING_ADVERTISE";
    /// The address for Redis clients (host or host:port). By default the host of --advertise, with the node's own port.
    advertise_redis: String = String::new(), "SLIPRING_ADVERTISE_REDIS";
    /// The address in cluster commands for Redis Cluster clients (host or host:port). By default the host of
    /// --advertise-redis or --advertise, with the node's own port.
    advertise_redis_cluster: String = String::new(), "SLIPRING_ADVERTISE_REDIS_CLUSTER";
    /// The address for HTTP and gRPC clients (host or host:port). By default the host of --advertise, with the node's
    /// own port.
    advertise_http: String = String::new(), "SLIPRING_ADVERTISE_HTTP";
    /// An additional host name or address that HTTP and gRPC clients may use. May be repeated. The node accepts its own
    /// addresses and its advertised host. It refuses requests for other hosts, as they may come from a web page.
    #[arg(value_delimiter = ',')]
    http_host: Vec<String> = Vec::new(), "SLIPRING_HTTP_HOST";
    /// The origin of web pages that may use the HTTP port if they send a login (CORS). May be repeated.
    #[arg(value_delimiter = ',')]
    http_origin: Vec<String> = Vec::new(), "SLIPRING_HTTP_ORIGIN";
    /// The node's zone. The copies of a key are placed in different zones. Counts only when the node first joins. To
    /// change it later: slipring layout commit --zone NODE=ZONE.
    zone: String = "default".to_owned(), "SLIPRING_ZONE";
    /// The node's share of the partitions, relative to other nodes. 1 to 1,000,000. Counts only when the node first
    /// joins. To change it later: slipring layout commit --weight NODE=WEIGHT.
    weight: u32 = 100, "SLIPRING_WEIGHT";
    /// Join as a spare, a member without data. slipring replace lets a spare replace a dead node, and slipring restore
    /// gives it its own share. Counts only when the node first joins. The founder of a cluster cannot be a spare.
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    spare: bool = false, "SLIPRING_SPARE";
    /// The number of partitions of a new cluster, as a power of two: 8 means 256 partitions. 1 to 14.
    partition_bits: u8 = 8, "SLIPRING_PARTITION_BITS";
    /// The number of threads that serve clients and peers. 0 means one less than the processors, and at least one.
    workers: usize = 0, "SLIPRING_WORKERS";
    /// The connection limit of each client port. The node lowers it if the process may not open enough files. 16 to
    /// 10,000.
    connections: usize = limits::CONNECTIONS_MAX, "SLIPRING_CONNECTIONS";
    /// The idle time in seconds before the system probes a client with TCP keepalive. Closes the connections of clients
    /// that disappeared. 1 to 32,767; 0 disables the probes.
    tcp_keepalive_s: u64 = 300, "SLIPRING_TCP_KEEPALIVE_S";
    /// The idle timeout of Redis connections in seconds. At most 31,536,000; 0 disables it.
    redis_timeout_s: u64 = 0, "SLIPRING_REDIS_TIMEOUT_S";
    /// The memory for clients: their input, requests and replies on all ports together. At least 64MiB. 0 means a
    /// quarter of the memory of the machine, or of the control group, and less below 768MiB.
    clients_memory: ByteSize = ByteSize::default(), "SLIPRING_CLIENTS_MEMORY";
    /// The most requests a second of each Redis, HTTP or gRPC connection. 0 means no limit.
    connection_rate: u32 = 0, "SLIPRING_CONNECTION_RATE";
    /// The most Redis connections and open HTTP and gRPC requests of each user on this node. 0 means no limit.
    user_connections: usize = 0, "SLIPRING_USER_CONNECTIONS";
    /// The most requests a second of each user on this node. 0 means no limit.
    user_rate: u32 = 0, "SLIPRING_USER_RATE";
    /// The part of clients_memory that each user may take for its input and its unsent replies. 0 means all of it.
    user_memory: ByteSize = ByteSize::default(), "SLIPRING_USER_MEMORY";
    /// The memory for buckets in memory on this node, which refuses writes above it. At least 1MiB. 0 means two fifths
    /// of the memory of the machine, or of the control group, after a deduction of 256MiB, but at least one eighth.
    memory_limit: ByteSize = ByteSize::default(), "SLIPRING_MEMORY_LIMIT";
    /// The memory for copies of hot records of buckets on disk. At least 1MiB. 0 means a sixteenth of the memory of the
    /// machine, or of the control group.
    disk_cache: ByteSize = ByteSize::default(), "SLIPRING_DISK_CACHE";
    /// The disk space to keep free. With less free space the node accepts only deletions, and with less than half of it
    /// no writes. At least 1MiB. 0 means 5% of the disk, from 16MiB to 2GiB, but at most a quarter of the disk.
    disk_reserve: ByteSize = ByteSize::default(), "SLIPRING_DISK_RESERVE";
    /// A file with the key that encrypts all data on the disk of this node: 32 bytes, or their base64 or hexadecimal form.
    /// Only a new data directory can get one. To replace it: slipring key rotate.
    disk_key_file: PathBuf = PathBuf::new(), "SLIPRING_DISK_KEY_FILE";
    /// The time limit of a request in milliseconds. After it, the outcome is unknown. 50 to 60,000.
    request_timeout_ms: u64 = 2_000, "SLIPRING_REQUEST_TIMEOUT_MS";
    /// The time in milliseconds that a read waits for a replica before it asks another one.
    hedge_ms: u64 = 50, "SLIPRING_HEDGE_MS";
    /// The interval in milliseconds between two comparisons of partitions with other replicas. 100 to 3,600,000.
    exchange_interval_ms: u64 = 10_000, "SLIPRING_EXCHANGE_INTERVAL_MS";
    /// The interval in milliseconds at which buffered buckets are forced to the disk. A power failure can lose the
    /// writes of one interval. 1 to 10,000.
    sync_interval_ms: u64 = 100, "SLIPRING_SYNC_INTERVAL_MS";
    /// The interval in milliseconds between two searches for expired values. 10 to 3,600,000.
    expiry_interval_ms: u64 = 100, "SLIPRING_EXPIRY_INTERVAL_MS";
    /// The pause in milliseconds between two partitions when the node reads all records to find damaged ones.
    scrub_interval_ms: u64 = 10_000, "SLIPRING_SCRUB_INTERVAL_MS";
    /// The share of the machine's processors, in percent, for moves, repair and scrubbing while clients are active. At
    /// most one processor. Without clients there is no limit. Expiry has the same share again, and more if it is late.
    /// 1 to 100.
    background_share: u32 = 1, "SLIPRING_BACKGROUND_SHARE";
    /// The time in milliseconds until a dead node counts as lost, and other nodes take over its share. 0 disables this.
    /// Must be the same on all nodes, at least 1,000, and longer than a restart.
    replace_after_ms: u64 = 0, "SLIPRING_REPLACE_AFTER_MS";
    /// A file with limits for Envoy's rate limit service, in the YAML format of that service. May be repeated, with one
    /// file for each domain.
    limits: Vec<PathBuf> = Vec::new(), "SLIPRING_LIMITS";
    /// A file with the cluster key, the same on all nodes: one line, or two while the key changes. The variable
    /// SLIPRING_CLUSTER_KEY may contain the key instead. By default, the founder of the cluster generates a key.
    cluster_key_file: PathBuf = PathBuf::new(), "SLIPRING_CLUSTER_KEY_FILE";
    /// The network between the nodes: lan (one site), wan (several continents) or local (one machine).
    membership: String = "lan".to_owned(), "SLIPRING_MEMBERSHIP";
    /// The interval in milliseconds between two probes of other nodes. 10 to 600,000; 0 uses the value of --membership.
    probe_interval_ms: u64 = 0, "SLIPRING_PROBE_INTERVAL_MS";
    /// The time in milliseconds until a node asks others to repeat an unanswered probe. 1 to the probe interval; 0 uses
    /// the value of --membership.
    probe_timeout_ms: u64 = 0, "SLIPRING_PROBE_TIMEOUT_MS";
    /// The interval in milliseconds between two gossip messages. 10 to 60,000; 0 uses the value of --membership.
    gossip_interval_ms: u64 = 0, "SLIPRING_GOSSIP_INTERVAL_MS";
    /// The number of nodes that receive each gossip message. 1 to 32; 0 uses the value of --membership.
    gossip_fanout: u64 = 0, "SLIPRING_GOSSIP_FANOUT";
    /// The URL of an OpenTelemetry collector that gets traces and metrics (OTLP over HTTP or HTTPS), such as
    /// http://127.0.0.1:4318. Also read from OTEL_EXPORTER_OTLP_ENDPOINT.
    otlp: String = String::new(), "SLIPRING_OTLP";
    /// The interval in milliseconds between two reports of metrics to the collector. 100 to 3,600,000. Also read from
    /// OTEL_METRIC_EXPORT_INTERVAL.
    otlp_interval_ms: u64 = 60_000, "SLIPRING_OTLP_INTERVAL_MS";
    /// The share of HTTP and gRPC requests that are traced, from 0 to 1. If a request has a header traceparent, that
    /// header decides. Also read from OTEL_TRACES_SAMPLER_ARG.
    trace_share: f64 = 0.0, "SLIPRING_TRACE_SHARE";
    /// The log filter, for instance info, or warn,slipring_node=debug.
    log: String = "info,openraft=error".to_owned(), "SLIPRING_LOG";
    /// The log format: text or json.
    log_format: String = "text".to_owned(), "SLIPRING_LOG_FORMAT";
}

fn bytes_of(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// A token. It is never printed.
#[derive(Clone, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct TokenText(pub(crate) String);

impl std::fmt::Debug for TokenText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_empty() { "" } else { "(secret)" })
    }
}

impl Serialize for TokenText {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{self:?}"))
    }
}

impl FromStr for TokenText {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(text.to_owned()))
    }
}

/// The number of nodes that start together, if set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Expected(pub(crate) Option<NonZeroU32>);

impl FromStr for Expected {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number =
            text.parse().ok().filter(|number: &NonZeroU32| number.get() as usize <= limits::NODES_MAX);
        number.map(|number| Self(Some(number))).ok_or_else(|| format!("must be 1 to {}", limits::NODES_MAX))
    }
}

/// The port for Redis Cluster clients, if it is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ClusterPort(Option<u16>);

impl FromStr for ClusterPort {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(|port| Self(Some(port)))
    }
}

impl Settings {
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
            replace_after_ms: self.replace_after_ms,
            partition_bits: self.partition_bits,
            zone: self.zone.clone(),
            weight: self.weight,
            spare: self.spare,
            as_new: self.as_new,
            follow: self.follow()?,
            membership: self.membership()?,
        })
    }

    fn follow(&self) -> anyhow::Result<Option<NodeId>> {
        if self.follow.is_empty() {
            return Ok(None);
        }
        let id = self.follow.parse().map_err(|error| {
            anyhow::anyhow!(
                "follow = {:?} must be the full id of a node, as slipring status gives it: {error}",
                self.follow
            )
        })?;
        Ok(Some(id))
    }

    /// The limits for clients, with `connections` on the ports.
    pub(crate) fn clients(&self, connections: Connections) -> ClientLimits {
        let share = || machine_memory::bytes().map(machine_memory::clients_share);
        let memory_bytes = match self.clients_memory.0 {
            0 => share().map_or(limits::CLIENT_MEMORY_BYTES_DEFAULT, bytes_of),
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

    /// The memory limit of buckets in memory. 0 means no limit, if the memory of the machine is unknown.
    pub(crate) fn bucket_memory_bytes(&self) -> u64 {
        match self.memory_limit.0 {
            0 => machine_memory::bytes().map_or(0, machine_memory::bucket_share),
            set => set,
        }
    }

    /// Checks that a node has used the data directory. Changes nothing there.
    pub(crate) fn check_used(&self) -> anyhow::Result<()> {
        let place = self.data.display();
        if !self.data.is_dir() {
            bail!("there is no data directory at {place}; set the right one with --data");
        }
        if !DataDir::is_used(&self.data) {
            bail!("{place} is not the data directory of a node; set the right one with --data");
        }
        Ok(())
    }

    /// The memory for copies of hot records on disk.
    pub(crate) fn disk_cache_bytes(&self) -> u64 {
        match self.disk_cache.0 {
            0 => machine_memory::bytes().map_or(64 << 20, machine_memory::disk_cache_share),
            set => set,
        }
    }

    fn membership(&self) -> anyhow::Result<MembershipSettings> {
        let preset = match self.membership.as_str() {
            "lan" => MembershipSettings::lan(),
            "wan" => MembershipSettings::wan(),
            "local" => MembershipSettings::local(),
            other => bail!("membership = \"{other}\" must be lan, wan or local"),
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

    /// The collector for traces and metrics, if one is set.
    pub(crate) fn collector(&self) -> anyhow::Result<Option<Collector>> {
        if !SHARES.contains(&self.trace_share) {
            bail!("trace_share = {} must be 0 to 1", self.trace_share);
        }
        if !INTERVALS_MS.contains(&self.otlp_interval_ms) {
            bail!("otlp_interval_ms = {} must be 100 to 3,600,000", self.otlp_interval_ms);
        }
        let url = Some(&self.otlp).filter(|url| !url.is_empty());
        url.map(|url| url.parse().context("otlp")).transpose()
    }

    /// The additional host names for HTTP clients.
    pub(crate) fn http_hosts(&self) -> anyhow::Result<Vec<HostName>> {
        let hosts = self.http_host.iter().map(|host| host.parse());
        hosts.collect::<Result<_, _>>().map_err(|error| anyhow::anyhow!("http_host: {error}"))
    }

    /// The origins of web pages that may send requests.
    pub(crate) fn http_origins(&self) -> anyhow::Result<Vec<slipring_http::Origin>> {
        let origins = self.http_origin.iter().map(|origin| origin.parse());
        origins.collect::<Result<_, _>>().map_err(|error| anyhow::anyhow!("http_origin: {error}"))
    }

    /// Whether other machines can reach the client ports.
    pub(crate) fn is_reachable(&self) -> bool {
        self.bind.parse().is_ok_and(|address: std::net::IpAddr| !address.is_loopback())
    }

    /// The files for TLS on the client ports, if it is on.
    pub(crate) fn tls_files(&self) -> anyhow::Result<Option<TlsFiles>> {
        let set = |path: &Path| Some(path.to_owned()).filter(|path| !path.as_os_str().is_empty());
        let client_authorities = set(&self.tls_client_ca);
        match (set(&self.tls_cert), set(&self.tls_key)) {
            _ if !["required", "optional", "auto"].contains(&self.tls.as_str()) => {
                bail!("tls = \"{}\" must be required, optional or auto", self.tls)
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
    pub(crate) fn requires_tls(&self) -> anyhow::Result<bool> {
        Ok(self.tls_files()?.is_some() && self.tls == "required" || self.is_tls_automatic())
    }

    /// The cluster key, if one is set. The setting itself contains only the path of its file, so no command prints the
    /// key.
    pub(crate) fn cluster_secret(&self) -> anyhow::Result<Option<ClusterSecret>> {
        let variable = std::env::var(KEY_VARIABLE).ok().filter(|text| !text.is_empty());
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

    /// The port for Redis Cluster clients. 0 means any free port.
    pub(crate) fn redis_cluster_port(&self) -> anyhow::Result<u16> {
        match (self.redis_cluster_port.0, self.redis_port) {
            (Some(port), _) => Ok(port),
            (None, 0) => Ok(0),
            (None, port) => port.checked_add(CLUSTER_PORT_OFFSET).with_context(|| {
                format!(
                    "redis_port = {port} plus {CLUSTER_PORT_OFFSET} is not a valid port; set redis_cluster_port"
                )
            }),
        }
    }

    fn validate(&self) -> anyhow::Result<()> {
        let cluster_port = self.redis_cluster_port()?;
        if cluster_port == self.redis_port && cluster_port != 0 {
            bail!("redis_cluster_port and redis_port are both {cluster_port}; set different ports");
        }
        self.node()?.validate().map_err(anyhow::Error::msg)?;
        if !(open_files::CLIENTS_MIN..=limits::CONNECTIONS_MAX).contains(&self.connections) {
            let (least, most) = (open_files::CLIENTS_MIN, limits::CONNECTIONS_MAX);
            bail!("connections = {} must be {least} to {most}", self.connections);
        }
        for (name, seconds, most) in [
            ("tcp_keepalive_s", self.tcp_keepalive_s, KEEPALIVE_SECONDS_MAX),
            ("redis_timeout_s", self.redis_timeout_s, TIMEOUT_SECONDS_MAX),
        ] {
            if seconds > most {
                bail!("{name} = {seconds} must be 0 to {most}");
            }
        }
        let least = limits::CLIENT_MEMORY_BYTES_MIN;
        if self.clients_memory.0 != 0 && bytes_of(self.clients_memory.0) < least {
            bail!("clients_memory = {} must be at least {least} (64MiB), or 0", self.clients_memory);
        }
        let sizes = [
            ("memory_limit", self.memory_limit),
            ("disk_cache", self.disk_cache),
            ("disk_reserve", self.disk_reserve),
        ];
        for (name, size) in sizes {
            if (1..ROOM_BYTES_MIN).contains(&size.0) {
                bail!("{name} = {size} must be at least {ROOM_BYTES_MIN} (1MiB), or 0");
            }
        }
        if !is_name(&self.name) {
            bail!(
                "name = {:?} must have at most {NAME_BYTES_MAX} letters, digits, dots, hyphens and underscores",
                self.name
            );
        }
        let address: std::net::IpAddr =
            self.bind.parse().with_context(|| format!("bind = \"{}\" is not an IP address", self.bind))?;
        if !address.is_loopback() && !self.insecure && !self.requires_tls()? {
            bail!(
                "bind = {address} would accept clients from other machines without encryption; add --tls auto, or --tls-cert \
                 and --tls-key without --tls optional, use 127.0.0.1, or add --insecure if you trust the whole network"
            );
        }
        if let Some(expected) = self.expect.0.filter(|expected| expected.get() > 1)
            && self.join.iter().all(|source| source.trim().is_empty())
        {
            bail!(
                "expect = {expected} needs the addresses of the other nodes; add --join with the same addresses on all \
                 nodes"
            );
        }
        announced::check(self, address)?;
        self.tls_files()?;
        self.http_hosts()?;
        self.http_origins()?;
        self.collector()?;
        if !["text", "json"].contains(&self.log_format.as_str()) {
            bail!("log_format = \"{}\" must be text or json", self.log_format);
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

#[cfg(test)]
mod tests;
