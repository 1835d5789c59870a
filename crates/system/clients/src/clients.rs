//! The limits on the resources that all clients of a node use together: connections, and memory for data in flight.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use slipring_model::limits;

use crate::budget::MemoryBudget;
use crate::pool::ClientMemory;

/// The first bytes of each value or answer do not count, up to this number.
const SMALL_BYTES: usize = 1024;
/// The default time of silence after which the system checks with a keep-alive probe whether a client still exists.
const KEEPALIVE: Duration = Duration::from_secs(300);

/// The limits on the resources of clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    /// Bytes in flight: input, requests under way, and replies.
    pub memory_bytes: usize,
    /// Connections to the port for Redis clients.
    pub redis_connections: usize,
    /// Connections to the port for HTTP and gRPC.
    pub http_connections: usize,
    /// The time of silence after which the system sends a client keep-alive probes. `None` disables the probes.
    pub keepalive: Option<Duration>,
    /// How long a Redis connection may be silent. `None` means no limit.
    pub redis_silence: Option<Duration>,
    /// Requests of one connection in one second. `None` means no limit.
    pub connection_rate: Option<u32>,
    /// The limits of each user.
    pub user: UserLimits,
}

/// The limits of each user on one node. `None` means no limit besides that of all clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UserLimits {
    /// Redis connections and open HTTP and gRPC requests, together.
    pub connections: Option<usize>,
    /// Requests in one second.
    pub per_second: Option<u32>,
    /// Bytes of input and of unsent replies.
    pub memory_bytes: Option<usize>,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self {
            memory_bytes: limits::CLIENT_MEMORY_BYTES_DEFAULT,
            redis_connections: limits::CONNECTIONS_MAX,
            http_connections: limits::CONNECTIONS_MAX,
            keepalive: Some(KEEPALIVE),
            redis_silence: None,
            connection_rate: None,
            user: UserLimits::default(),
        }
    }
}

/// Returns the number of bytes of a value or an answer that count. Small ones do not count, because the limit on the
/// number of requests also limits their total.
pub fn counted(bytes: usize) -> usize {
    bytes.saturating_sub(SMALL_BYTES)
}

/// The limits, and the memory that they allow.
pub struct Clients {
    /// The limits.
    pub limits: ClientLimits,
    /// The memory for requests in flight.
    pub memory: ClientMemory,
    /// The budget of the node, of which `memory` is a pool.
    pub budget: MemoryBudget,
    /// The number of executed transactions.
    pub transactions: AtomicU64,
}

impl Clients {
    /// Begins without any client, in a process that may use `process_bytes` of memory.
    #[must_use]
    pub fn new(limits: ClientLimits, process_bytes: Option<u64>) -> Self {
        let budget = MemoryBudget::new(limits.memory_bytes, process_bytes);
        Self { memory: budget.clients().clone(), budget, limits, transactions: AtomicU64::new(0) }
    }
}

/// The metrics of clients, for Prometheus. They are updated when they are read.
pub struct ClientMetrics {
    bytes: Gauge,
    bytes_max: Gauge,
    budget_bytes: Gauge,
    pool_bytes: Family<[(&'static str, &'static str); 1], Gauge>,
    refused: Counter,
    transactions: Counter,
    redis_connections_max: Gauge,
    http_connections_max: Gauge,
}

impl ClientMetrics {
    /// Registers the metrics in `registry`.
    pub fn new(registry: &mut Registry) -> Self {
        let mut gauge = |name: &str, help: &str| {
            let gauge = Gauge::default();
            registry.register(name, help, gauge.clone());
            gauge
        };
        let bytes = gauge("clients_memory_bytes", "Bytes that clients have in flight");
        let bytes_max = gauge("clients_memory_bytes_max", "Bytes that clients may have in flight");
        let redis_connections_max =
            gauge("redis_connections_max", "Connections that the port for Redis clients accepts");
        let http_connections_max =
            gauge("http_connections_max", "Connections that the port for HTTP and gRPC accepts");
        let budget_bytes =
            gauge("memory_budget_bytes", "Bytes that all pools of the memory budget may hold together");
        let pool_bytes = Family::default();
        registry.register(
            "memory_budget_used_bytes",
            "Bytes that each pool of the memory budget holds",
            pool_bytes.clone(),
        );
        let refused = Counter::default();
        let help = "Times that a client found no memory because clients had too many bytes in flight";
        registry.register("clients_memory_refused", help, refused.clone());
        let transactions = Counter::default();
        let help = "Transactions of Redis clients that ran";
        registry.register("redis_transactions", help, transactions.clone());
        Self {
            bytes,
            bytes_max,
            budget_bytes,
            pool_bytes,
            refused,
            transactions,
            redis_connections_max,
            http_connections_max,
        }
    }

    /// Updates the metrics before they are read.
    pub fn set(&self, clients: &Clients) {
        let Clients { limits, memory, budget, transactions } = clients;
        for (name, pool) in budget.pools() {
            self.pool_bytes
                .get_or_create(&[("pool", name)])
                .set(i64::try_from(pool.bytes()).unwrap_or(i64::MAX));
        }
        self.refused.inner().store(memory.refused(), Ordering::Relaxed);
        self.transactions.inner().store(transactions.load(Ordering::Relaxed), Ordering::Relaxed);
        for (gauge, value) in [
            (&self.bytes, memory.bytes()),
            (&self.bytes_max, memory.bytes_max()),
            (&self.budget_bytes, budget.bytes_max()),
            (&self.redis_connections_max, limits.redis_connections),
            (&self.http_connections_max, limits.http_connections),
        ] {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        }
    }
}
