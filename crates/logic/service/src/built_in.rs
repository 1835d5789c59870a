//! The part of the contract that only built-in services have.
//!
//! Invariant: the library does not export [`BuiltIn`]. A program cannot name the type, so it cannot set
//! [`Service::BUILT_IN`](crate::Service::BUILT_IN).

use slipring_model::Error;

use crate::keyspace::Keyspace;

/// Answers a request with any keys of its shard. After an error, nothing changes.
type OnDemand<Request, Response> = fn(&Request, &Keyspace<'_>) -> Result<Response, Error>;

/// The properties of a service that depend on the insides of the node.
pub struct BuiltIn<Request, Response> {
    /// Whether postcard is known to carry all its requests and responses, so that no sender has to check that.
    pub has_plain_types: bool,
    /// Another service, such as `kv`. This service also runs in the strong buckets of that one, on the same keys.
    pub shares: Option<&'static str>,
    /// Whether the service tells strings from collections by [`Cells::kind`](crate::Cells::kind). If not, its requests on a
    /// collection are refused.
    pub knows_kinds: bool,
    /// Whether its blind writes may read the coordinator's copy, which may be out of date.
    pub reads_in_blind_writes: bool,
    /// Present if requests find their keys while they run. The node then calls this in place of `execute`.
    pub on_demand: Option<OnDemand<Request, Response>>,
    /// Whether a request deletes its key on no condition, so that only its response depends on the old value. A sloppy bucket
    /// accepts it without a quorum of replicas.
    pub is_deletion: fn(&Request) -> bool,
    /// Whether a request only replaces or deletes its value, if anything, and never looks at its bytes. It then gets zeros in place
    /// of a string with pages. Across shards, a write gets an empty string in place of any long one, and a read gets only its length.
    pub ignores_value: fn(&Request) -> bool,
    /// The length of a value that the request builds, if that can far exceed the request itself. A node without memory for it
    /// rejects the request before it runs.
    pub expanded_bytes: fn(&Request) -> usize,
}

impl<Request, Response> BuiltIn<Request, Response> {
    /// Those of a program's service.
    pub const NONE: Self = Self {
        has_plain_types: false,
        shares: None,
        knows_kinds: false,
        reads_in_blind_writes: false,
        on_demand: None,
        is_deletion: |_| false,
        ignores_value: |_| false,
        expanded_bytes: |_| 0,
    };

    /// Those that all built-in services have.
    pub const PLAIN: Self = Self { has_plain_types: true, ..Self::NONE };
}
