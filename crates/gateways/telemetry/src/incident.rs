//! The failures of requests to the collector.

slipring_tasks::incidents! {
    /// A reason why the collector has not got a message at once.
    pub(crate) enum Incident in "telemetry_incidents", "Requests to the OpenTelemetry collector that have failed";
    Repeated = "repeated", INFO, "a request to the collector has failed; trying it again";
    GivenUp = "given_up", WARN, "traces or metrics are dropped, because the collector has not accepted them in time";
    Refused = "refused", WARN, "the collector refuses traces or metrics; they are dropped";
    Partial = "partial", WARN, "the collector has dropped a part of a message, or warns of it";
    Files = "files", ERROR, "a file for TLS with the collector cannot be used; the node keeps the last good one";
}
