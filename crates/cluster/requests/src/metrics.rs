//! The metrics of requests, for Prometheus.

pub(crate) mod buckets;
pub(crate) mod durations;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use slipring_model::{Error, ErrorKind};
use slipring_tasks::warn_limited;
use slipring_wire::OwnLoad;

use durations::{Durations, RequestGroup};
use slipring_clients::{ClientMetrics, Clients};

/// The metrics of requests.
pub struct RequestMetrics {
    /// The durations of requests. Gateways add them.
    pub durations: Durations,
    pub(crate) answered_alone: Counter,
    pub(crate) coordinated: Counter,
    /// Requests that this node has sent to their coordinator or leader.
    pub forwarded: Counter,
    pub(crate) restarted: Counter,
    pub(crate) read_repairs: Counter,
    pub(crate) writes_repeated: Counter,
    pub(crate) writes_refused: Counter,
    /// Scripts and commands that were stopped at their time limit.
    pub scripts_stopped: Counter,
    writes_late: Counter,
    groups: Counter,
    grouped: Counter,
    rejected: Counter,
    unknown: Counter,
    in_flight: Gauge,
    clients: ClientMetrics,
}

impl RequestMetrics {
    /// Registers the metrics in `registry`.
    #[must_use]
    pub fn register(registry: &mut Registry) -> Self {
        let mut counter = |name: &str, help: &str| {
            let counter = Counter::default();
            registry.register(name, help, counter.clone());
            counter
        };
        let answered_alone = counter("requests_alone", "Requests answered by this node alone");
        let coordinated =
            counter("requests_coordinated", "Requests of this node's clients that needed other nodes");
        let forwarded = counter("requests_forwarded", "Requests forwarded to another coordinator");
        let groups =
            counter("request_groups", "Groups of requests that shared their messages and writes to the disk");
        let grouped = counter("requests_grouped", "Requests that ran in groups");
        let rejected = counter("requests_rejected", "Requests refused without effect");
        let unknown = counter("requests_unknown", "Writes with an unknown outcome");
        let restarted = counter("requests_restarted", "Requests that began again under a newer layout");
        let read_repairs = counter("read_repairs", "Copies brought up to date by reads");
        let writes_repeated =
            counter("writes_repeated", "Writes run again because replicas held values that won over them");
        let writes_refused = counter(
            "writes_without_room",
            "Writes that this node had no room for, here or on other replicas",
        );
        let writes_late =
            counter("writes_late", "Writes refused because they had waited until their deadline");
        let scripts_stopped =
            counter("scripts_stopped", "Scripts and commands that were stopped at their time limit");
        let in_flight = Gauge::default();
        registry.register("requests_in_flight", "Requests under way between nodes", in_flight.clone());
        Self {
            durations: Durations::register(registry),
            answered_alone,
            coordinated,
            forwarded,
            restarted,
            read_repairs,
            writes_repeated,
            writes_refused,
            scripts_stopped,
            writes_late,
            groups,
            grouped,
            rejected,
            unknown,
            in_flight,
            clients: ClientMetrics::new(registry),
        }
    }

    /// The number of requests of this node's clients.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.answered_alone.get() + self.coordinated.get()
    }

    /// The durations and failures of all requests so far.
    #[must_use]
    pub fn load(&self, at_ms: u64) -> OwnLoad {
        let [reads, writes] =
            [RequestGroup::Read, RequestGroup::Write].map(|group| self.durations.counts(group));
        OwnLoad { at_ms, reads, writes, rejected: self.rejected.get(), unknown: self.unknown.get() }
    }

    /// Counts a batch of the given number of requests.
    pub(crate) fn count_batch(&self, requests: usize) {
        self.groups.inc();
        self.grouped.inc_by(requests as u64);
    }

    /// Counts a write that has waited until its deadline.
    #[cold]
    pub(crate) fn count_late(&self) {
        self.writes_late.inc();
    }

    /// Counts and logs an error that a client receives.
    #[cold]
    pub(crate) fn count_error(&self, error: &Error) {
        match error.kind {
            ErrorKind::OutcomeUnknown => {
                self.unknown.inc();
                warn_limited!(reason = ?error.message, "the outcome of a write is unknown");
            }
            // The client has caused these, so they would hide the faults of the cluster in the log.
            ErrorKind::Invalid | ErrorKind::Conflict => {
                self.rejected.inc();
                tracing::debug!(reason = ?error.message, "a request was refused");
            }
            _ => {
                self.rejected.inc();
                warn_limited!(reason = ?error.message, "a request was refused");
            }
        }
    }

    /// Updates the gauges before they are read.
    pub fn refresh(&self, in_flight: usize, clients: &Clients) {
        self.in_flight.set(in_flight as i64);
        self.clients.set(clients);
    }
}
