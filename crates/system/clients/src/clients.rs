//! The limits on the resources that all clients of a node use together: connections, and memory for data in flight.
//!
//! Bytes count from their arrival, not from their announcement, until they are freed. No request waits for memory: if
//! there is none, the request is refused.
//!
//! Invariant: the number of held bytes is the sum over all existing [`Held`] values.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use slipring_model::{Error, ErrorKind, limits};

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
    /// The number of executed transactions. They are not isolated from other clients.
    pub transactions: AtomicU64,
}

impl Clients {
    /// Begins without any client.
    #[must_use]
    pub fn new(limits: ClientLimits) -> Self {
        Self { memory: ClientMemory::new(limits.memory_bytes), limits, transactions: AtomicU64::new(0) }
    }
}

/// The memory for the data that clients have in flight. Clones share it.
#[derive(Clone, Debug)]
pub struct ClientMemory(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    bytes_max: usize,
    held: AtomicUsize,
    /// The maximum number of held bytes since the last call of `take_peak`.
    peak: AtomicUsize,
    refused: AtomicU64,
    /// The memory of all clients, if this is the part of one user. Bytes count in both.
    whole: Option<Arc<Shared>>,
}

impl Shared {
    fn try_add(&self, more: usize) -> bool {
        let grown = self.held.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |held| {
            held.checked_add(more).filter(|held| *held <= self.bytes_max)
        });
        let Ok(before) = grown else {
            self.whole.as_deref().unwrap_or(self).refused.fetch_add(1, Ordering::Relaxed);
            return false;
        };
        if self.whole.as_ref().is_some_and(|whole| !whole.try_add(more)) {
            self.held.fetch_sub(more, Ordering::Relaxed);
            return false;
        }
        self.peak.fetch_max(before + more, Ordering::Relaxed);
        true
    }

    fn replace(&self, before: usize, now: usize) {
        self.held.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
        self.whole.iter().for_each(|whole| whole.replace(before, now));
    }
}

/// The metrics of clients, for Prometheus. They are updated when they are read.
pub struct ClientMetrics {
    bytes: Gauge,
    bytes_max: Gauge,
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
        let refused = Counter::default();
        let help = "Times that a client found no memory because clients had too many bytes in flight";
        registry.register("clients_memory_refused", help, refused.clone());
        let transactions = Counter::default();
        let help = "Transactions of Redis clients that ran, in order and not isolated from other clients";
        registry.register("redis_transactions", help, transactions.clone());
        Self { bytes, bytes_max, refused, transactions, redis_connections_max, http_connections_max }
    }

    /// Updates the metrics before they are read.
    pub fn set(&self, clients: &Clients) {
        let Clients { limits, memory, transactions } = clients;
        self.refused.inner().store(memory.refused(), Ordering::Relaxed);
        self.transactions.inner().store(transactions.load(Ordering::Relaxed), Ordering::Relaxed);
        for (gauge, value) in [
            (&self.bytes, memory.bytes()),
            (&self.bytes_max, memory.bytes_max()),
            (&self.redis_connections_max, limits.redis_connections),
            (&self.http_connections_max, limits.http_connections),
        ] {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        }
    }
}

/// The bytes that one connection, request or reply holds. Dropping this value frees them.
#[derive(Debug)]
pub struct Held {
    memory: ClientMemory,
    bytes: usize,
}

impl ClientMemory {
    /// Creates a memory with a limit of `bytes_max`.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        let (held, peak, refused) = Default::default();
        Self(Arc::new(Shared { bytes_max, held, peak, refused, whole: None }))
    }

    /// A part of this memory for one user, with a limit of its own.
    pub(crate) fn part(&self, bytes_max: usize) -> Self {
        let (held, peak, refused) = Default::default();
        Self(Arc::new(Shared { bytes_max, held, peak, refused, whole: Some(Arc::clone(&self.0)) }))
    }

    /// Returns a holder without any bytes.
    #[must_use]
    pub fn held(&self) -> Held {
        Held { memory: self.clone(), bytes: 0 }
    }

    /// Holds `bytes`.
    ///
    /// # Errors
    /// `Overloaded`: there is no room.
    pub fn hold(&self, bytes: usize) -> Result<Held, Error> {
        let mut held = self.held();
        if held.try_set(bytes) { Ok(held) } else { Err(self.refusal()) }
    }

    /// The error for a client if there is no room.
    #[must_use]
    pub fn refusal(&self) -> Error {
        let (max, setting) = match &self.0.whole {
            None => (self.bytes_max().to_string(), "clients_memory"),
            Some(whole) => (
                format!("{} for this user and {} for all", self.bytes_max(), whole.bytes_max),
                "user_memory or clients_memory",
            ),
        };
        let message = format!(
            "clients have too many bytes in flight on this node, of {max} at most; nothing was done: back off and try again, \
             or raise {setting}"
        );
        Error::new(ErrorKind::Overloaded, message)
    }

    /// Bytes in flight now.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.held.load(Ordering::Relaxed)
    }

    /// Returns the maximum number of bytes in flight since the last call.
    #[must_use]
    pub fn take_peak(&self) -> usize {
        self.0.peak.swap(self.bytes(), Ordering::Relaxed).max(self.bytes())
    }

    /// The limit on the bytes in flight.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// How often there was no room.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.0.refused.load(Ordering::Relaxed)
    }
}

impl Held {
    /// Holds `bytes` from now on. If there is no room for more, returns `false` and holds as many bytes as before.
    pub fn try_set(&mut self, bytes: usize) -> bool {
        let Some(more) = bytes.checked_sub(self.bytes) else {
            self.set(bytes);
            return true;
        };
        let has_room = more == 0 || self.memory.0.try_add(more);
        if has_room {
            self.bytes = bytes;
        }
        has_room
    }

    /// Holds `bytes` from now on, even without room. This is for data that has already arrived.
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.memory.0.replace(self.bytes, bytes);
        }
        self.bytes = bytes;
    }

    /// The number of held bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The error for a client if there is no room for more.
    #[must_use]
    pub fn refusal(&self) -> Error {
        self.memory.refusal()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_granted_up_to_its_limit() {
        let memory = ClientMemory::new(100);
        for (bytes, is_given) in [(0, true), (99, true), (100, true), (101, false), (usize::MAX, false)] {
            assert_eq!(memory.hold(bytes).is_ok(), is_given, "{bytes}");
            assert_eq!(memory.bytes(), 0);
        }
        assert_eq!(memory.refused(), 2);
    }

    #[test]
    fn peak_restarts_with_each_reading() {
        let memory = ClientMemory::new(100);
        drop(memory.hold(70));
        let held = memory.hold(20);
        assert_eq!((memory.take_peak(), memory.take_peak()), (70, 20));
        drop(held);
        assert_eq!((memory.take_peak(), memory.take_peak()), (20, 0));
    }

    #[test]
    fn refused_growth_keeps_the_held_bytes() {
        let memory = ClientMemory::new(100);
        let (mut one, other) = (memory.held(), memory.hold(60).expect("room"));
        assert!(one.try_set(40) && !one.try_set(41));
        assert_eq!((one.bytes(), memory.bytes()), (40, 100));
        drop(other);
        assert!(one.try_set(41) && one.try_set(10));
        assert_eq!(memory.bytes(), 10);
        one.set(500);
        assert_eq!(memory.bytes(), 500, "data that has arrived counts beyond the limit, too");
        drop(one);
        assert_eq!(memory.bytes(), 0);
    }
}
