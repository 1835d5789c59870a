//! The failures of sources, and the parts of their answers that are dropped.

slipring_tasks::incidents! {
    /// A reason why a node lacks addresses from a source, or the source lacks the address of the node.
    pub enum SourceIncident in "discovery_incidents", "Failures of sources of addresses, and dropped addresses";
    Failed = "failed", WARN, "a source of addresses failed; trying it again later";
    NotAnnounced = "not_announced", WARN, "not announced at present; trying again later";
    NotWithdrawn = "not_withdrawn", WARN, "not every source could remove this node's address; it expires by itself";
    Invalid = "invalid", WARN, "a source returned an invalid address; it is ignored";
    TooMany = "too_many", WARN, "a source returned too many addresses; some are ignored";
    Unresolved = "unresolved", WARN, "a host that a source names has no address";
}
