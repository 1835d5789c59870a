//! The refusals, drops and disconnections between nodes.

slipring_tasks::incidents! {
    /// A reason why a connection with another node, or a message to it, is lost.
    pub enum PeerIncident in "peer_incidents", "Refusals, drops and disconnections between nodes";
    NotAccepted = "not_accepted", WARN, "a connection of a peer could not be accepted";
    Handshake = "handshake", WARN, "a connection to the peer port ended before its greeting";
    Refused = "refused", WARN, "a connection between two nodes is refused";
    Guest = "guest", WARN, "a connection to the peer port is closed, because it is not from a member";
    Question = "question", WARN, "a question to the peer port has no answer";
    Unreachable = "unreachable", INFO, "a peer cannot be dialled";
    Disconnected = "disconnected", WARN, "the connection with a peer has ended";
    QueueFull = "queue_full", WARN, "a message is not sent, because the queue for its peer is full";
}
