//! What every gateway needs to serve clients: their accounts, limits and memory, the node's stalls, and measurements.

use std::sync::atomic::Ordering;

use slipring_accounts::Accounts;
use slipring_clients::{ClientLimits, ClientMemory, MemoryBudget, Quotas};
use slipring_model::Error;
use slipring_peering::Stalls;
use slipring_peering::traces::Traces;
use slipring_requests::Durations;

use super::Internals;

/// The secret of an access key has two digits for each of these bytes, so it is as long as those of AWS.
const KEY_SECRET_BYTES: usize = 20;

impl<'n> Internals<'n> {
    /// The users of the client ports, and their logins on this node.
    #[must_use]
    pub fn accounts(self) -> &'n Accounts {
        &self.node.running.accounts
    }

    /// The secret of the access key with a seed. `None` if the cluster has no authority.
    #[must_use]
    pub fn access_key_secret(self, seed: &str) -> Option<String> {
        let secret = self.node.cluster_secret(&format!("access key {seed}"))?;
        Some(hex::encode(secret.0.split_at(KEY_SECRET_BYTES).0))
    }

    /// The limits for clients of this node.
    #[must_use]
    pub fn client_limits(self) -> &'n ClientLimits {
        &self.node.running.requests.clients.limits
    }

    /// The memory for requests of clients in flight.
    #[must_use]
    pub fn client_memory(self) -> &'n ClientMemory {
        &self.node.running.requests.clients.memory
    }

    /// The limits of each user, if there are any.
    #[must_use]
    pub fn quotas(self) -> Option<&'n Quotas> {
        self.node.running.requests.quotas.as_ref()
    }

    /// Whether this node has so many requests that a client should wait for its answers before it sends more.
    #[must_use]
    pub fn is_load_high(self) -> bool {
        self.node.running.requests.is_load_high()
    }

    /// The durations of clients' requests. Each gateway adds those that it answers.
    #[must_use]
    pub fn durations(self) -> &'n Durations {
        &self.node.running.requests.metrics.durations
    }

    /// The recorder of traces.
    #[must_use]
    pub fn traces(self) -> &'n Traces {
        &self.node.running.local.traces
    }

    /// Counts a transaction of a Redis client.
    pub fn count_transaction(self) {
        self.node.running.requests.clients.transactions.fetch_add(1, Ordering::Relaxed);
    }

    /// Shows in the status and in the metrics that this node serves clients of other machines without TLS.
    pub fn report_missing_tls(self) {
        self.node.running.metrics.lacks_tls.set(1);
    }

    /// Checks that a request from a socket has not waited there through a stall. `before` is [`Stalls::count`] at its reading.
    ///
    /// # Errors
    /// `Unavailable`: its client may have given up, so a gateway must not run it.
    #[inline]
    pub fn check_not_stalled(self, before: u64) -> Result<(), Error> {
        let peering = &self.node.running.local.peering;
        peering.stalls.check(before, peering.now())
    }

    /// The stalls of the node: the times that its process stood still, or that its disk began to hang.
    #[must_use]
    #[inline]
    pub fn stalls(self) -> &'n Stalls {
        &self.node.running.local.peering.stalls
    }

    /// [`Stalls::is_waking`] at this moment.
    #[must_use]
    #[inline]
    pub fn is_waking(self) -> bool {
        self.stalls().is_waking(self.node.running.local.now())
    }

    /// The memory budget of the node. [`Self::client_memory`] is one of its pools.
    #[must_use]
    pub fn budget(self) -> &'n MemoryBudget {
        &self.node.running.requests.clients.budget
    }
}
