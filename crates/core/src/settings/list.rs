//! Every setting: its meaning, its default, the grammar of its value and its variable.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use slipring_input::Problem;
use slipring_local::byte_size::ByteSize;
use slipring_local::grammar::{
    ADDRESS, FILE, FOLDER, Grammar, HOST, MILLISECONDS, PORT, RATE, SECONDS, SHARE, SIZE, SWITCH, TEXT, WORD,
    number,
};
use slipring_local::socket_file::{MODE, Mode};
use slipring_model::limits;

use super::values::{
    EXPECTED, Expected, OPTIONAL_PORT, OptionalPort, Origin, Setting, TOKEN, TokenText, gather, with_default,
};
use super::{DATA_FOLDER, Embedding, RedisConf};

macro_rules! settings {
    ($($group:literal { $(
        $(#[doc = $doc:literal])+
        $name:ident : $type:ty = $default:expr, $grammar:expr, $env:literal;
    )+ })+) => {
        /// The names of all settings.
        pub(super) const NAMES: &[&str] = &[$($(stringify!($name),)+)+];

        /// All settings, in the order of the help.
        pub static SETTINGS: &[Setting] = &[$($(Setting {
            name: stringify!($name),
            variable: $env,
            group: $group,
            grammar: Grammar {
                placeholder: $grammar.placeholder,
                read: |text| ($grammar.read)(text).map(|_| text.to_owned()),
            },
            type_name: stringify!($type),
            describe: || with_default::<$type>(concat!($($doc),+), &$default),
        },)+)+];

        /// The settings from one source. Absent if the source does not contain them.
        #[derive(Clone, Default)]
        pub(crate) struct Layer {
            $($(pub(crate) $name: Option<$type>,)+)+
        }

        /// The effective settings.
        #[derive(Clone, Debug)]
        pub struct Settings {
            $($($(#[doc = $doc])+ pub $name: $type,)+)+
            pub(crate) origins: Vec<Origin>,
            pub(crate) redis_conf: RedisConf,
            pub(crate) embedding: Embedding,
        }

        impl Layer {
            /// Sets a setting from its text, or a list from the texts of its elements.
            pub(super) fn set(&mut self, name: &str, texts: &[String]) -> Result<(), Problem> {
                match name {
                    $($(stringify!($name) => self.$name = Some(gather($grammar.read, texts)?),)+)+
                    _ => return Err("is no setting"),
                }
                Ok(())
            }

            /// Whether this layer contains a setting.
            pub(super) fn has(&self, name: &str) -> bool {
                match name {
                    $($(stringify!($name) => self.$name.is_some(),)+)+
                    _ => false,
                }
            }

            /// This layer, with the settings of `lower` that it lacks.
            pub(super) fn or(self, lower: Layer) -> Layer {
                Layer { $($($name: self.$name.or(lower.$name),)+)+ }
            }

            /// This layer, with the defaults of the settings that it lacks. The caller fills in the sources of the origins.
            pub(super) fn complete(self, redis_conf: RedisConf, embedding: Embedding) -> Settings {
                let mut origins = Vec::new();
                Settings {
                    $($($name: {
                        let value: $type = self.$name.unwrap_or_else(|| $default);
                        origins.push(Origin::new([stringify!($name), $env, $group, concat!($($doc),+)], &value));
                        value
                    },)+)+
                    origins,
                    redis_conf,
                    embedding,
                }
            }
        }
    };
}

settings! {
    "Node" {
        /// The node's data directory. It contains the node's identity, so never use it or a copy of it for a second node.
        data: PathBuf = PathBuf::from(DATA_FOLDER), FOLDER, "SLIPRING_DATA";
        /// A name for the node. Commands accept it in place of the node's id, if no other node has the same name. Also read
        /// from NODE_NAME.
        name: String = String::new(), TEXT, "SLIPRING_NAME";
        /// The node's zone. The copies of a key are placed in different zones. Counts only when the node first joins. To
        /// change it later: slipring layout commit --zone NODE=ZONE.
        zone: String = "default".to_owned(), TEXT, "SLIPRING_ZONE";
        /// The region of the cluster, such as eu-west. Other clusters of a federation and clients see it. A setting of the
        /// cluster.
        region: String = String::new(), TEXT, "SLIPRING_REGION";
        /// Form the cluster that --region names, in the federation of the node at --join. All nodes share one founding token.
        federate: bool = false, SWITCH, "SLIPRING_FEDERATE";
        /// The node's share of the partitions, relative to other nodes. 1 to 1,000,000. Counts only when the node first
        /// joins. To change it later: slipring layout commit --weight NODE=WEIGHT.
        weight: u32 = 100, number::<u32>(), "SLIPRING_WEIGHT";
        /// Join as a spare, a member without data. slipring replace lets a spare replace a dead node, and slipring restore
        /// gives it its own share. Counts only when the node first joins. The founder of a cluster cannot be a spare.
        spare: bool = false, SWITCH, "SLIPRING_SPARE";
    }
    "Cluster" {
        /// A member of the cluster to join, as host or host:port, or a source of addresses such as dns://name:port. May be
        /// repeated. Without it, the node founds a new cluster. If the data directory belongs to a cluster, the node
        /// returns to that cluster. Also read from PEER.
        join: Vec<String> = Vec::new(), ADDRESS, "SLIPRING_JOIN";
        /// The token with which the node joins, as `slipring token create` prints it. Nodes that found a cluster together need
        /// the same one, from `slipring token create --founding`. Nodes on loopback need none. Has no effect if the data directory
        /// belongs to a cluster.
        token: TokenText = TokenText::default(), TOKEN, "SLIPRING_TOKEN";
        /// A file with the token. Other users of the machine can see the arguments of a process, but not the file.
        token_file: PathBuf = PathBuf::new(), FILE, "SLIPRING_TOKEN_FILE";
        /// The number of nodes that start together, the same on all of them. When that many nodes have found each other
        /// through --join, one founds a cluster and the others join it. Has no effect if the node belongs to a cluster.
        expect: Expected = Expected::default(), EXPECTED, "SLIPRING_EXPECT";
        /// Found a cluster even with --join, unless one of the nodes there is a member of a cluster. Has no effect if the
        /// data directory belongs to a cluster.
        found: bool = false, SWITCH, "SLIPRING_FOUND";
        /// Join as a new member, even if the cluster has a member with this node's address. That member may be the same
        /// machine before it lost its data directory.
        as_new: bool = false, SWITCH, "SLIPRING_AS_NEW";
        /// With an empty data directory, take the place of the member with this node's peer address: its zone, weight and
        /// partitions. The node waits as a spare while that member answers, or while its loss could cost data. Has no effect
        /// with --spare or --as-new.
        replace_self: bool = false, SWITCH, "SLIPRING_REPLACE_SELF";
        /// Write nothing that the previous release cannot read, so that all nodes can return to it. The cluster keeps the hold,
        /// also across restarts without this setting, until `slipring upgrade finish`.
        hold_upgrade: bool = false, SWITCH, "SLIPRING_HOLD_UPGRADE";
        /// After a restart without a majority of the layout group, serve the buckets that need one acknowledgement, such as
        /// those with the preset everywhere, and count as ready. By default as in the cluster's settings.
        serve_alone: bool = false, SWITCH, "SLIPRING_SERVE_ALONE";
        /// The full id of the node on which slipring recover was run. Needed only if that node joined while this one was
        /// stopped: this node then accepts the layout from it. Needed for one start only.
        follow: String = String::new(), TEXT, "SLIPRING_FOLLOW";
        /// A source at which this node registers its address without joining, such as etcd://host:port/prefix. May be
        /// repeated.
        announce: Vec<String> = Vec::new(), ADDRESS, "SLIPRING_ANNOUNCE";
        /// A source that the clusters of a federation share. This node registers its address there, and looks there for a cluster
        /// that does not answer at its known addresses. May be repeated.
        rendezvous: Vec<String> = Vec::new(), ADDRESS, "SLIPRING_RENDEZVOUS";
        /// The protocol of the port for peers: tcp or libp2p. Set the same on all nodes of a cluster, and of a federation.
        transport: String = "tcp".to_owned(), WORD, "SLIPRING_TRANSPORT";
        /// The number of partitions of a new cluster, as a power of two: 8 means 256 partitions. 1 to 14.
        partition_bits: u8 = 8, number::<u8>(), "SLIPRING_PARTITION_BITS";
        /// A set of settings for a new cluster, which any other source overrides. redis names the defaults: 16 strong databases.
        /// quorum gives a bucket default with quorums, and the cache as database 1. peer-ring, dnd, disperse and replicator give the dialect,
        /// the ports, the buckets and the promises of those systems, and the data directory slipring-data-PORT, after the port for peers.
        profile: String = String::new(), WORD, "SLIPRING_PROFILE";
        /// The number of Redis databases that a new cluster reserves, up to 128. At its first use, each gets a bucket like
        /// default. With 0, database 1 is the bucket cache. Counts only on the node that founds the cluster.
        databases: u32 = 16, number::<u32>(), "SLIPRING_DATABASES";
        /// The preset of the bucket default in a new cluster: strong for linearizable requests, durable for quorums, cache, or
        /// everywhere. Counts only on the node that founds the cluster.
        default_preset: String = "strong".to_owned(), WORD, "SLIPRING_DEFAULT_PRESET";
        /// The quorum of the bucket default in a new cluster: strict, or sloppy, so that other nodes accept writes for absent
        /// replicas. sloppy implies default_preset = durable. Counts only on the node that founds the cluster.
        default_quorum: String = "strict".to_owned(), WORD, "SLIPRING_DEFAULT_QUORUM";
        /// Give the strong databases of a new cluster leader leases, so that reads need no round trip. The rates of the nodes'
        /// clocks must differ by less than a tenth. Counts only on the node that founds the cluster.
        lease_reads: bool = false, SWITCH, "SLIPRING_LEASE_READS";
        /// The copies of each key in the bucket cache of a new cluster: 1 to 7, or all. By default 2. Counts only on the node that
        /// founds the cluster.
        cache_replicas: String = String::new(), WORD, "SLIPRING_CACHE_REPLICAS";
        /// The time in milliseconds until a dead node is given up, and other nodes take over its share. It joins again if it
        /// returns. At least 1,000, and longer than a restart; 0 disables this. A setting of the cluster.
        replace_after_ms: u64 = slipring_node::REPLACE_AFTER_MS_DEFAULT, MILLISECONDS, "SLIPRING_REPLACE_AFTER_MS";
        /// At SIGTERM or Ctrl-C, hand over the data and the vote of this node, and leave the cluster. Its next start joins as a new
        /// member. For machines of an autoscaler. By default as in the cluster's settings.
        leave_on_stop: bool = false, SWITCH, "SLIPRING_LEAVE_ON_STOP";
    }
    "Network" {
        /// The address or host name to listen on. Any address but loopback needs TLS and a user with a password, or
        /// --insecure. All addresses (0.0.0.0 or ::) also need --advertise.
        bind: IpAddr = Ipv4Addr::LOCALHOST.into(), HOST, "SLIPRING_BIND";
        /// The port for Redis clients. 0 selects a free port. Also read from PORT, unless HTTP_PORT is set too.
        redis_port: u16 = 6379, PORT, "SLIPRING_REDIS_PORT";
        /// The port for Redis Cluster clients, which see the node as part of a Redis Cluster. 0 selects a free port. By
        /// default the port for Redis clients plus 100.
        redis_cluster_port: OptionalPort = OptionalPort::default(), OPTIONAL_PORT, "SLIPRING_REDIS_CLUSTER_PORT";
        /// The path of a Unix socket for Redis clients. They need a login as on the port, but no TLS.
        unix_socket: PathBuf = PathBuf::new(), FILE, "SLIPRING_UNIX_SOCKET";
        /// The permissions of the Unix socket, in octal. 770 admits its group.
        unix_socket_mode: Mode = Mode::default(), MODE, "SLIPRING_UNIX_SOCKET_MODE";
        /// The group of the Unix socket, as a name or a number. By default that of a new file in its folder.
        unix_socket_group: String = String::new(), TEXT, "SLIPRING_UNIX_SOCKET_GROUP";
        /// A port that acts as a Redis Sentinel, usually 26379. 0 selects a free port. Without it, Sentinel clients can use the
        /// port for Redis clients.
        sentinel_port: OptionalPort = OptionalPort::default(), OPTIONAL_PORT, "SLIPRING_SENTINEL_PORT";
        /// The name under which Sentinel clients ask for their master, or several names with commas between. A setting of the
        /// cluster.
        sentinel_master: String = "mymaster".to_owned(), TEXT, "SLIPRING_SENTINEL_MASTER";
        /// Let clients of the Sentinel port read the addresses of the nodes without a login.
        sentinel_anonymous: bool = false, SWITCH, "SLIPRING_SENTINEL_ANONYMOUS";
        /// Report the role that Sentinel names in ROLE, INFO and HELLO even without --sentinel-port, which implies this. For
        /// Sentinel clients on the Redis port. A setting of the cluster.
        sentinel_roles: bool = false, SWITCH, "SLIPRING_SENTINEL_ROLES";
        /// Return an element of BLPOP or BRPOP to its list if a failure may have swallowed the reply. A job can then run twice.
        /// A setting of the cluster.
        redeliver_pops: bool = false, SWITCH, "SLIPRING_REDELIVER_POPS";
        /// Limit --redeliver-pops to the lists whose keys match this pattern, such as queue:*. May be repeated. A setting of the
        /// cluster.
        redeliver_keys: Vec<String> = Vec::new(), TEXT, "SLIPRING_REDELIVER_KEYS";
        /// The port for HTTP and gRPC clients. 0 selects a free port. Also read from HTTP_PORT.
        http_port: u16 = 7379, PORT, "SLIPRING_HTTP_PORT";
        /// The port for S3 clients. 0 selects a free port. Without it, the node serves no S3.
        s3_port: OptionalPort = OptionalPort::default(), OPTIONAL_PORT, "SLIPRING_S3_PORT";
        /// A host name of the S3 port, such as s3.example.com. Clients may then name a bucket as BUCKET.s3.example.com, and
        /// the port rejects unknown host names. May be repeated.
        s3_domain: Vec<String> = Vec::new(), TEXT, "SLIPRING_S3_DOMAIN";
        /// The port for other nodes. 0 selects a free port. Also read from PORT, if HTTP_PORT is set too.
        peer_port: u16 = 7946, PORT, "SLIPRING_PEER_PORT";
        /// The address for other nodes (host or host:port), if it differs from the one that the node listens on. Clients get the
        /// same host, unless --advertise-redis or --advertise-http is set.
        advertise: String = String::new(), ADDRESS, "SLIPRING_ADVERTISE";
        /// The address for Redis clients (host or host:port). By default the host of --advertise, with the node's own port.
        advertise_redis: String = String::new(), ADDRESS, "SLIPRING_ADVERTISE_REDIS";
        /// The address in cluster commands for Redis Cluster clients (host or host:port). By default the host of
        /// --advertise-redis or --advertise, with the node's own port.
        advertise_redis_cluster: String = String::new(), ADDRESS, "SLIPRING_ADVERTISE_REDIS_CLUSTER";
        /// The address for HTTP and gRPC clients (host or host:port). By default the host of --advertise, with the node's
        /// own port.
        advertise_http: String = String::new(), ADDRESS, "SLIPRING_ADVERTISE_HTTP";
        /// An additional host name or address that HTTP and gRPC clients may use. May be repeated. The node accepts its own
        /// addresses and its advertised host. It refuses requests for other hosts, as they may come from a web page.
        http_host: Vec<String> = Vec::new(), TEXT, "SLIPRING_HTTP_HOST";
        /// The origin of web pages that may use the HTTP port if they send a login (CORS). May be repeated.
        http_origin: Vec<String> = Vec::new(), TEXT, "SLIPRING_HTTP_ORIGIN";
    }
    "Security" {
        /// Whether clients need TLS if the node has a certificate: required or optional. With auto, clients need TLS, and the
        /// cluster issues the certificate; clients check it with the file client-authority.pem in the data directory.
        tls: String = "required".to_owned(), WORD, "SLIPRING_TLS";
        /// A file with the certificate for the client ports, followed by those of its issuers (PEM). The node then needs TLS
        /// from all clients. It reads a changed file again.
        tls_cert: PathBuf = PathBuf::new(), FILE, "SLIPRING_TLS_CERT";
        /// A file with the private key of the certificate (PEM).
        tls_key: PathBuf = PathBuf::new(), FILE, "SLIPRING_TLS_KEY";
        /// A file with certificates of authorities (PEM). Clients then need a certificate from one of them.
        tls_client_ca: PathBuf = PathBuf::new(), FILE, "SLIPRING_TLS_CLIENT_CA";
        /// A file with the first password of the user default. It has no effect once the cluster requires a login.
        initial_password_file: PathBuf = PathBuf::new(), FILE, "SLIPRING_INITIAL_PASSWORD_FILE";
        /// Accept connections from other machines, even without encryption or passwords.
        insecure: bool = false, SWITCH, "SLIPRING_INSECURE";
        /// A file with the key that encrypts all data on the disk of this node: 32 bytes, or their base64 or hexadecimal form.
        /// Only a new data directory can get one. To replace it: slipring key rotate.
        disk_key_file: PathBuf = PathBuf::new(), FILE, "SLIPRING_DISK_KEY_FILE";
        /// A file with the cluster key, the same on all nodes: one line, or two while the key changes. The variable
        /// SLIPRING_CLUSTER_KEY may contain the key instead. By default, the founder of the cluster generates a key.
        cluster_key_file: PathBuf = PathBuf::new(), FILE, "SLIPRING_CLUSTER_KEY_FILE";
    }
    "Memory, disk and processors" {
        /// The memory for buckets in memory on this node, which refuses writes above it. At least 1MiB. 0 means two fifths
        /// of the memory of the machine, or of the control group, after a deduction of 256MiB, but at least one eighth.
        memory_limit: ByteSize = ByteSize::default(), SIZE, "SLIPRING_MEMORY_LIMIT";
        /// The memory for copies of hot records of buckets on disk. At least 1MiB. 0 means a sixteenth of the memory of the
        /// machine, or of the control group. The share grows beyond 8 GiB.
        disk_cache: ByteSize = ByteSize::default(), SIZE, "SLIPRING_DISK_CACHE";
        /// The disk space to keep free. With less free space the node accepts only writes that free space, such as deletions,
        /// and with less than half of it no writes. At least 1MiB. 0 means 5% of the disk, from 16MiB to 2GiB, but at most a quarter of the disk.
        disk_reserve: ByteSize = ByteSize::default(), SIZE, "SLIPRING_DISK_RESERVE";
        /// The memory for clients: their input, requests and replies on all ports together. At least 64MiB. 0 means a
        /// quarter of the memory of the machine, or of the control group, and less below 768MiB.
        clients_memory: ByteSize = ByteSize::default(), SIZE, "SLIPRING_CLIENTS_MEMORY";
        /// The number of threads that serve clients and peers. 0 means one less than the processors, and at least one.
        workers: usize = 0, number::<usize>(), "SLIPRING_WORKERS";
        /// The shards of blobs on a node that is down are rebuilt on other nodes after this time. With a short one, each restart
        /// moves much data.
        blob_repair_after_ms: u64 = 600_000, MILLISECONDS, "SLIPRING_BLOB_REPAIR_AFTER_MS";
        /// If set, the largest share of the machine's processors, in percent, for moves, repair and scrubbing while clients
        /// are active. If not set, they take the time that requests leave, and slow down to the default under a heavy load.
        /// At most one processor. Without clients there is no limit. Expiry has the same share again, and more if it is
        /// late. 1 to 100.
        background_share: u32 = 1, number::<u32>(), "SLIPRING_BACKGROUND_SHARE";
    }
    "Clients" {
        /// The system whose replies the older HTTP routes give: slipring, peer-ring, dnd, disperse or replicator. A setting of the cluster.
        dialect: String = "slipring".to_owned(), WORD, "SLIPRING_DIALECT";
        /// The time limit of a request in milliseconds. After it, the outcome is unknown. 50 to 60,000.
        request_timeout_ms: u64 = 2_000, MILLISECONDS, "SLIPRING_REQUEST_TIMEOUT_MS";
        /// The time limit of a script, a function or a command on collections in milliseconds. After it, the request ends
        /// without effect. A quorum bucket allows at most half of request_timeout_ms, and 1 s for a script. 25 to 3,600,000.
        script_timeout_ms: u64 = limits::SCRIPT_TIMEOUT_MS_DEFAULT, MILLISECONDS, "SLIPRING_SCRIPT_TIMEOUT_MS";
        /// The connection limit of each client port. The node lowers it if the process may not open enough files. 16 to
        /// 10,000.
        connections: usize = limits::CONNECTIONS_MAX, number::<usize>(), "SLIPRING_CONNECTIONS";
        /// The most requests a second of each Redis, HTTP or gRPC connection. 0 means no limit.
        connection_rate: u32 = 0, RATE, "SLIPRING_CONNECTION_RATE";
        /// The most Redis connections and open HTTP and gRPC requests of each user on this node. 0 means no limit.
        user_connections: usize = 0, number::<usize>(), "SLIPRING_USER_CONNECTIONS";
        /// The most requests a second of each user on this node. 0 means no limit.
        user_rate: u32 = 0, RATE, "SLIPRING_USER_RATE";
        /// The part of clients_memory that each user may take for its input and its unsent replies. 0 means all of it.
        user_memory: ByteSize = ByteSize::default(), SIZE, "SLIPRING_USER_MEMORY";
        /// The idle time in seconds before the system probes a client with TCP keepalive. Closes the connections of clients
        /// that disappeared. 1 to 32,767; 0 disables the probes.
        tcp_keepalive_s: u64 = 300, SECONDS, "SLIPRING_TCP_KEEPALIVE_S";
        /// The idle timeout of Redis connections in seconds. At most 31,536,000; 0 disables it.
        redis_timeout_s: u64 = 0, SECONDS, "SLIPRING_REDIS_TIMEOUT_S";
        /// A file with limits for Envoy's rate limit service, in the YAML format of that service. May be repeated, with one
        /// file for each domain.
        limits: Vec<PathBuf> = Vec::new(), FILE, "SLIPRING_LIMITS";
    }
    "Replication" {
        /// The time in milliseconds that a read waits for a replica before it asks another one.
        hedge_ms: u64 = 50, MILLISECONDS, "SLIPRING_HEDGE_MS";
        /// The interval in milliseconds at which buffered buckets are forced to the disk. A power failure can lose the
        /// writes of one interval. 1 to 10,000.
        sync_interval_ms: u64 = 100, MILLISECONDS, "SLIPRING_SYNC_INTERVAL_MS";
        /// The interval in milliseconds between two comparisons of partitions with other replicas. 100 to 3,600,000.
        exchange_interval_ms: u64 = 10_000, MILLISECONDS, "SLIPRING_EXCHANGE_INTERVAL_MS";
        /// The interval in milliseconds between two searches for expired values. 10 to 3,600,000.
        expiry_interval_ms: u64 = 100, MILLISECONDS, "SLIPRING_EXPIRY_INTERVAL_MS";
        /// The pause in milliseconds between two partitions when the node reads all records to find damaged ones.
        scrub_interval_ms: u64 = 10_000, MILLISECONDS, "SLIPRING_SCRUB_INTERVAL_MS";
    }
    "Membership" {
        /// The network between the nodes: lan (one site), wan (several continents) or local (one machine).
        membership: String = "lan".to_owned(), WORD, "SLIPRING_MEMBERSHIP";
        /// The interval in milliseconds between two probes of other nodes. 10 to 600,000; 0 uses the value of --membership.
        probe_interval_ms: u64 = 0, MILLISECONDS, "SLIPRING_PROBE_INTERVAL_MS";
        /// The time in milliseconds until a node asks others to repeat an unanswered probe. 1 to 600,000; 0 uses
        /// the value of --membership.
        probe_timeout_ms: u64 = 0, MILLISECONDS, "SLIPRING_PROBE_TIMEOUT_MS";
        /// The interval in milliseconds between two gossip messages. 10 to 60,000; 0 uses the value of --membership.
        gossip_interval_ms: u64 = 0, MILLISECONDS, "SLIPRING_GOSSIP_INTERVAL_MS";
        /// The number of nodes that receive each gossip message. 1 to 32; 0 uses the value of --membership.
        gossip_fanout: u64 = 0, number::<u64>(), "SLIPRING_GOSSIP_FANOUT";
    }
    "Logs, metrics and traces" {
        /// The log filter, for instance info, or warn,slipring_node=debug.
        log: String = "info,openraft=error".to_owned(), TEXT, "SLIPRING_LOG";
        /// The log format: text or json.
        log_format: String = "text".to_owned(), WORD, "SLIPRING_LOG_FORMAT";
        /// The URL of an OpenTelemetry collector that gets traces and metrics (OTLP over HTTP or HTTPS), such as
        /// http://127.0.0.1:4318. Also read from OTEL_EXPORTER_OTLP_ENDPOINT.
        otlp: String = String::new(), ADDRESS, "SLIPRING_OTLP";
        /// The interval in milliseconds between two reports of metrics to the collector. 100 to 3,600,000. Also read from
        /// OTEL_METRIC_EXPORT_INTERVAL.
        otlp_interval_ms: u64 = 60_000, MILLISECONDS, "SLIPRING_OTLP_INTERVAL_MS";
        /// The share of requests and Redis commands that are traced, from 0 to 1. If a request has a header traceparent, that
        /// header decides. Also read from OTEL_TRACES_SAMPLER_ARG.
        trace_share: f64 = 0.0, SHARE, "SLIPRING_TRACE_SHARE";
    }
}
