//! The connections and subscriptions that the port ends.

use std::error::Error;
use std::io::ErrorKind;
use std::net::IpAddr;

slipring_tasks::incidents! {
    /// A reason why the port has ended a connection or a subscription.
    pub(crate) enum Disconnection in "http_disconnections", "Connections and subscriptions that the HTTP port has ended";
    NotAccepted = "not_accepted", WARN, "a connection could not be accepted";
    Replaced = "replaced", WARN, "a connection is closed for a new one, because the HTTP port is full; raise `connections`";
    Slow = "slow", INFO, "a connection is closed, because its request did not arrive in time";
    Idle = "idle", INFO, "an idle connection is closed";
    Broken = "broken", WARN, "a connection is closed after an error";
    Revoked = "revoked", INFO, "a response is ended, because the permissions of its user have changed";
    Subscriber = "subscriber", WARN, "a subscription is ended, because its client reads too slowly";
}

/// Counts the error that has ended a connection, unless the client itself has left.
pub(crate) fn note_broken(client: IpAddr, error: &(dyn Error + 'static)) {
    use ErrorKind::{BrokenPipe, ConnectionReset, Interrupted, NotConnected, UnexpectedEof};
    let cause = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    let kind = cause.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
    if !matches!(kind, Some(BrokenPipe | ConnectionReset | Interrupted | NotConnected | UnexpectedEof)) {
        Disconnection::Broken.note(format_args!("{client}: {cause}"));
    }
}
