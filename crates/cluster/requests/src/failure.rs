//! The errors of requests without a quorum. Each names the number of available replicas and the next step for the
//! client.

use slipring_model::{Error, ErrorKind};
use slipring_replication::Shortfall;
use slipring_transport::SendError;

pub(crate) fn unknown_bucket() -> Error {
    Error::unavailable("this node does not know that bucket yet")
}

pub(crate) fn moving() -> Error {
    Error::unavailable("the partition is moving; nothing was done, try again")
}

/// Too few replicas can be reached for a request.
pub(crate) fn unreachable(reachable: Shortfall) -> Error {
    let Shortfall { held, needed, members, side } = reachable;
    Error::unavailable(format!(
        "{held} of {members} replicas{side} can be reached and {needed} are needed; nothing was done: try again, and see \
         `slipring status` for the nodes that are away"
    ))
}

/// Too few of the reachable replicas accept more messages.
pub(crate) fn overloaded(free: Shortfall) -> Error {
    let Shortfall { held, needed, members, side } = free;
    let message = format!(
        "{held} of {members} replicas{side} can take more requests now and {needed} are needed; nothing was done: back off \
         and try again"
    );
    Error::new(ErrorKind::Overloaded, message)
}

/// Too few replicas answered a read in time, or too few of them stored the newest value in time.
pub(crate) fn too_few(answered: Shortfall) -> Error {
    let Shortfall { held, needed, members, side } = answered;
    Error::unavailable(if held < needed {
        format!(
            "{held} of {members} replicas{side} answered in time and {needed} are needed; nothing was done: try again, and see \
             `slipring status` for the nodes that are away"
        )
    } else {
        format!(
            "{held} of {members} replicas{side} answered, but too few of them stored the newest value in time to make {needed} \
             that hold it; nothing was done: try again"
        )
    })
}

/// Too few replicas acknowledged a write that is applied on this node.
pub(crate) fn unacknowledged(acked: Shortfall) -> Error {
    let Shortfall { held, needed, members, side } = acked;
    let message = format!(
        "{held} of {members} replicas{side} acknowledged the write in time and {needed} are needed; it may have happened: \
         read the key before trying again"
    );
    Error::new(ErrorKind::OutcomeUnknown, message)
}

/// The error for a message that was not sent because too many messages wait. For other reasons, the caller has a better
/// error.
pub(crate) fn unsent(refusal: SendError) -> Option<Error> {
    let message = "too many messages wait for the replicas of the key already; nothing was done: back off and try again";
    (refusal == SendError::Overloaded).then(|| Error::new(ErrorKind::Overloaded, message))
}

/// The deadline of a request passed before this node could send the request to its coordinator.
pub(crate) fn not_sent_in_time() -> Error {
    let message = "the replica that coordinates requests for the key accepts them too slowly, and this one was \
                   not sent in time; nothing was done: back off and try again";
    Error::new(ErrorKind::Overloaded, message)
}

/// An error about a request, with the name of the service that has to change.
pub(crate) fn with_service(error: Error, service: &str) -> Error {
    match error.kind {
        ErrorKind::Invalid | ErrorKind::Internal => {
            Error::new(error.kind, format!("{} (service \"{service}\")", error.message))
        }
        _ => error,
    }
}

const BUSY: &str = "the shard is busy with a long script or command; nothing was done: try again, or stop it with SCRIPT KILL";

/// The error for a request that has waited for a long script in vain.
#[cold]
#[must_use]
pub fn busy() -> Error {
    Error::unavailable(BUSY)
}

/// Whether an error is [`busy`]. It has no kind of its own, because nodes of the last release send and read it too.
#[must_use]
pub fn is_busy(error: &Error) -> bool {
    error.kind == ErrorKind::Unavailable && error.message == BUSY
}

#[cold]
pub(crate) fn outdated() -> Error {
    Error::unavailable(
        "a replica runs from a copy of its directory, and has not caught up with the others; nothing was done: start all nodes, and try again",
    )
}

#[cfg(test)]
mod tests {
    use slipring_replication::Side;

    use super::*;

    #[test]
    fn errors_about_quorums_name_numbers_and_next_step() {
        let shortfall = |held| Shortfall { held, needed: 2, members: 3, side: Side::Only };
        let told = |error: Error| error.message.into_owned();
        for (held, start) in
            [(1, "1 of 3 replicas answered in time and 2 are needed;"), (2, "2 of 3 replicas answered, but")]
        {
            let sentence = told(too_few(shortfall(held)));
            assert!(sentence.starts_with(start) && sentence.contains("try again"), "{sentence}");
        }
        assert!(
            told(unacknowledged(shortfall(1)))
                .starts_with("1 of 3 replicas acknowledged the write in time and 2")
        );
        assert_eq!(overloaded(shortfall(1)).kind, ErrorKind::Overloaded);
        assert_eq!(unsent(SendError::Overloaded).map(|error| error.kind), Some(ErrorKind::Overloaded));
        assert_eq!(unsent(SendError::NotConnected), None);
    }
}
