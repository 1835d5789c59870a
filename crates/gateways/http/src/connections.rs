//! Limits the connections of the HTTP port, and decides when one must close.
//!
//! A connection closes if a request head takes too long, or if the connection is idle for too long. If the port is
//! full, a new connection replaces the one that is idle longest. If none is idle, the new connection joins the reserve,
//! where it may ask only for the node's health.
//!
//! Invariant: at most `connections_max` connections are open at a time, and `HTTP_RESERVE_CONNECTIONS` in the reserve.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::limits;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::disconnection::Disconnection;

/// The time limit for a request head, from its first byte, and for the first request of a new connection.
const HEAD_TIME: Duration = Duration::from_secs(10);
/// The time that an HTTP/1 connection may be idle between two requests. Most clients and proxies close theirs after 60
/// or 75 s. This limit is longer, so that the client closes first and loses no request.
const IDLE_TIME: Duration = Duration::from_secs(90);
/// The first bytes of an HTTP/2 connection.
pub(super) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0";

/// The connections of one port.
pub(super) struct Connections {
    connections_max: usize,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    last_id: u64,
    open: BTreeMap<u64, Arc<Connection>>,
    reserve: BTreeMap<u64, Arc<Connection>>,
    /// Idle connections at the last full search, the longest idle at the end. Saves a search for each new connection.
    idle: Vec<(Instant, u64)>,
}

/// One connection.
pub(super) struct Connection {
    id: u64,
    is_reserve: bool,
    state: Mutex<State>,
    evicted: Notify,
    is_drained: AtomicBool,
}

struct State {
    active_requests: u32,
    has_asked: bool,
    is_http2: Option<bool>,
    idle_since: Instant,
    /// The time of the first byte of an unfinished head.
    head_since: Option<Instant>,
}

/// Counts a connection as open until it is dropped.
pub(super) struct Registration {
    connections: Arc<Connections>,
    pub(super) connection: Arc<Connection>,
}

/// Counts a request as active until it is dropped.
pub(super) struct ActiveRequest(Arc<Connection>);

impl Connections {
    pub(super) fn new(connections_max: usize) -> Arc<Self> {
        Arc::new(Self { connections_max, table: Mutex::default() })
    }

    /// Registers a new connection. Never refuses one: an older connection closes instead.
    pub(super) fn register(self: &Arc<Self>) -> Registration {
        let mut table = self.table.lock();
        table.last_id += 1;
        let is_reserve = table.open.len() >= self.connections_max && !table.evict_longest_idle();
        if is_reserve && table.reserve.len() >= limits::HTTP_RESERVE_CONNECTIONS {
            // Health requests take milliseconds, so the oldest connection is stuck or done.
            let oldest = table.reserve.pop_first();
            oldest.inspect(|(_, connection)| connection.evicted.notify_one());
        }
        let connection = Arc::new(Connection::new(table.last_id, is_reserve));
        let group = if is_reserve { &mut table.reserve } else { &mut table.open };
        group.insert(connection.id, Arc::clone(&connection));
        Registration { connections: Arc::clone(self), connection }
    }
}

impl Table {
    /// Closes the connection that is idle longest. Returns whether one was idle.
    fn evict_longest_idle(&mut self) -> bool {
        for is_search in [false, true] {
            if is_search {
                let idle = |connection: &Arc<Connection>| Some((connection.idle_since()?, connection.id));
                self.idle = self.open.values().filter_map(idle).collect();
                self.idle.sort_unstable_by(|one, other| other.cmp(one));
            }
            while let Some((since, id)) = self.idle.pop() {
                let found = self.open.get(&id).filter(|connection| connection.idle_since() == Some(since));
                if let Some(connection) = found {
                    connection.evicted.notify_one();
                    self.open.remove(&id);
                    return true;
                }
            }
        }
        false
    }
}

impl Connection {
    fn new(id: u64, is_reserve: bool) -> Self {
        let state = State {
            active_requests: 0,
            has_asked: false,
            is_http2: None,
            idle_since: Instant::now(),
            head_since: None,
        };
        Self {
            id,
            is_reserve,
            state: Mutex::new(state),
            evicted: Notify::new(),
            is_drained: AtomicBool::new(false),
        }
    }

    /// Whether the connection may ask only for the node's health.
    pub(super) fn is_reserve(&self) -> bool {
        self.is_reserve
    }

    /// Whether the last read has found the socket open and empty.
    pub(super) fn is_drained(&self) -> bool {
        self.is_drained.load(Ordering::Relaxed)
    }

    pub(super) fn set_drained(&self, is_drained: bool) {
        self.is_drained.store(is_drained, Ordering::Relaxed);
    }

    /// Notes bytes that the client sent.
    pub(super) fn received(&self, bytes: &[u8]) {
        let mut state = self.state.lock();
        let is_http2 = *state.is_http2.get_or_insert_with(|| bytes.starts_with(HTTP2_PREFACE));
        if !is_http2 && state.active_requests == 0 && state.head_since.is_none() {
            state.head_since = Some(Instant::now());
        }
    }

    /// Begins a request, after its head is complete.
    pub(super) fn begin_request(self: &Arc<Self>) -> ActiveRequest {
        let mut state = self.state.lock();
        (state.active_requests, state.has_asked, state.head_since) = (state.active_requests + 1, true, None);
        ActiveRequest(Arc::clone(self))
    }

    /// Counts the connection as active while bytes wait for the client.
    pub(super) fn begin_sending(self: &Arc<Self>) -> ActiveRequest {
        self.state.lock().active_requests += 1;
        ActiveRequest(Arc::clone(self))
    }

    fn idle_since(&self) -> Option<Instant> {
        let state = self.state.lock();
        (state.active_requests == 0).then_some(state.idle_since)
    }

    /// The time at which the connection closes, if it has a limit now.
    fn deadline(&self) -> Option<Instant> {
        let state = self.state.lock();
        match (state.head_since, state.is_http2) {
            _ if self.is_reserve => Some(state.idle_since + HEAD_TIME),
            _ if state.active_requests > 0 => None,
            (Some(began), _) => Some(began + HEAD_TIME),
            // HTTP/2 has pings for this.
            (None, Some(true)) => None,
            (None, _) if state.has_asked => Some(state.idle_since + IDLE_TIME),
            (None, _) => Some(state.idle_since + HEAD_TIME),
        }
    }

    /// Waits until the connection must close. Returns the reason.
    pub(super) async fn must_close(&self) -> Disconnection {
        loop {
            let now = Instant::now();
            let deadline = self.deadline();
            if deadline.is_some_and(|deadline| deadline <= now) {
                let state = self.state.lock();
                let is_idle = state.has_asked && state.head_since.is_none();
                return if is_idle { Disconnection::Idle } else { Disconnection::Slow };
            }
            tokio::select! {
                () = self.evicted.notified() => return Disconnection::Replaced,
                () = tokio::time::sleep_until(deadline.unwrap_or(now + HEAD_TIME)) => {}
            }
        }
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.active_requests -= 1;
        if state.active_requests == 0 && !self.0.is_reserve {
            state.idle_since = Instant::now();
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut table = self.connections.table.lock();
        let group = if self.connection.is_reserve { &mut table.reserve } else { &mut table.open };
        group.remove(&self.connection.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time until the connection must close, up to two minutes.
    async fn closes_after(open: &Registration) -> Option<Duration> {
        let began = Instant::now();
        let closing = tokio::time::timeout(Duration::from_secs(120), open.connection.must_close());
        closing.await.ok().map(|_| began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connections_and_slow_heads_time_out() {
        let connections = Connections::new(8);
        let [silent, half, kept, slow, busy, http2] = std::array::from_fn(|_| connections.register());
        assert_eq!(closes_after(&silent).await, Some(HEAD_TIME));
        half.connection.received(b"GE");
        assert_eq!(closes_after(&half).await, Some(HEAD_TIME));
        for asked in [&kept, &slow] {
            asked.connection.received(b"GET");
            drop(asked.connection.begin_request());
        }
        let idle = closes_after(&kept).await;
        assert_eq!(idle, Some(IDLE_TIME));
        assert!(idle > Some(Duration::from_secs(75)), "clients with a limit of 75 s close first");
        slow.connection.received(b"G");
        tokio::time::advance(HEAD_TIME / 2).await;
        slow.connection.received(b"E");
        assert_eq!(closes_after(&slow).await, Some(HEAD_TIME / 2), "the limit runs from the first byte");
        let request = busy.connection.begin_request();
        busy.connection.received(b"a body");
        assert_eq!(closes_after(&busy).await, None, "a request has its own limits");
        drop(request);
        http2.connection.received(b"PRI * HTTP/2.0\r\n");
        assert_eq!(closes_after(&http2).await, None, "HTTP/2 has pings");
    }

    #[tokio::test(start_paused = true)]
    async fn full_port_closes_the_longest_idle_connection() {
        let connections = Connections::new(3);
        let mut open = Vec::new();
        for _ in 0..3 {
            open.push(connections.register());
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        let is_open = |one: &Registration| one.connections.table.lock().open.contains_key(&one.connection.id);
        let [first, second, third] = open.as_slice() else { panic!("three") };
        let busy = first.connection.begin_request();
        let fourth = connections.register();
        assert_eq!([first, second, third, &fourth].map(is_open), [true, false, true, true]);
        assert_eq!(closes_after(second).await, Some(Duration::ZERO));
        drop(busy);
        let _busy = [third.connection.begin_request(), fourth.connection.begin_request()];
        let fifth = connections.register();
        assert!(!fifth.connection.is_reserve() && !is_open(first), "the first is the only idle one");
        let _more = fifth.connection.begin_request();
        assert!(connections.register().connection.is_reserve());
    }

    #[tokio::test(start_paused = true)]
    async fn full_reserve_closes_its_oldest_connection() {
        let connections = Connections::new(1);
        let first = connections.register();
        let busy = first.connection.begin_request();
        let reserve: Vec<_> = (0..limits::HTTP_RESERVE_CONNECTIONS).map(|_| connections.register()).collect();
        assert!(reserve.iter().all(|one| one.connection.is_reserve()));
        let oldest = reserve.first().expect("one");
        let _active = oldest.connection.begin_request();
        assert_eq!(connections.table.lock().reserve.len(), limits::HTTP_RESERVE_CONNECTIONS);
        let closing = tokio::time::timeout(Duration::from_secs(1), oldest.connection.must_close());
        assert!(closing.await.is_err());
        let _another = connections.register();
        assert_eq!(closes_after(oldest).await, Some(Duration::ZERO), "busy or not");
        assert_eq!(connections.table.lock().reserve.len(), limits::HTTP_RESERVE_CONNECTIONS);
        drop(busy);
        assert!(!connections.register().connection.is_reserve(), "the first is idle again");
    }

    #[tokio::test(start_paused = true)]
    async fn closed_connection_makes_room_for_another() {
        let connections = Connections::new(1);
        let first = connections.register();
        let _busy = first.connection.begin_request();
        assert!(connections.register().connection.is_reserve());
        drop(first);
        assert!(!connections.register().connection.is_reserve());
    }
}
